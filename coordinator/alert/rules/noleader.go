package rules

import "time"

// These constants count evaluations, which are a second apart. So a suspended machine or a step of the clock adds nothing.
const (
	// leaderlessSeconds leaves time to notice the loss and to collect a chat message, within 75 s.
	leaderlessSeconds = 50
	// ledSeconds is how long a leader must stay before the alert ends.
	ledSeconds = 30
)

// Leaderless returns the rule for one coordinator's NoLeader. A second with a leader cancels only half a second without one, so a
// leadership that flaps also begins the alert.
func Leaderless(coordinator string, reachesLeader func() bool) func(*Evaluation) {
	key := Key{Name: NoLeader}
	var absent, present float64
	var lost, found time.Time
	return func(e *Evaluation) {
		if absent == 0 {
			lost = e.Now
		}
		if present == 0 {
			found = e.Now
		}
		if reachesLeader() {
			present++
			absent = max(0, absent-0.5)
		} else {
			present = 0
			absent++
		}
		switch firing := e.Firing[key] != nil; {
		case firing && present >= ledSeconds:
			absent = 0
			e.End(key, "resolved", found)
		case !firing && absent >= leaderlessSeconds:
			alert := New(NoLeader, Critical, lost, "No leader: "+coordinator, "Coordinator "+coordinator+" reaches no leader",
				`Run "muster status" on its machine to see what it needs.`)
			alert.Labels["coordinator"] = coordinator
			e.Fire(key, alert)
		}
	}
}

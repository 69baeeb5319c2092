package rules

import "time"

// These constants count evaluations, which are a second apart. Unlike a time from the clock, the
// count does not jump when the machine is suspended or its clock is set.
const (
	// leaderlessSeconds is how long there must be no leader before the alert begins. A message must
	// arrive within 75 s. The other 25 s are for noticing the loss of the leader, and for the delay
	// in which a chat message collects further alerts.
	leaderlessSeconds = 50
	// ledSeconds is how long a leader must stay before the alert ends.
	ledSeconds = 30
)

// Leaderless returns the rule for one coordinator's NoLeader. The rule counts the seconds without a
// leader. Each second with a leader subtracts only half a second, so the alert also begins if
// leaders come and go.
func Leaderless(coordinator string, reachesLeader func() bool) func(*Evaluation) {
	key := Key{Name: NoLeader}
	var absent, present float64
	var lost, found time.Time
	return func(e *Evaluation) {
		e.followStep(&lost, &found)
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
		switch fires := e.Firing[key] != nil; {
		case fires && present >= ledSeconds:
			absent = 0
			e.End(key, "resolved", found)
		case !fires && absent >= leaderlessSeconds:
			alert := New(NoLeader, Critical, lost, "No leader: "+coordinator, "Coordinator "+coordinator+" reaches no leader",
				`Run "muster status" on its machine to see what it needs.`)
			alert.Labels["coordinator"] = coordinator
			e.Fire(key, alert)
		}
	}
}

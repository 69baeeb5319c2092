package cluster

import (
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/test/bench/outage"
)

// The judges of testPowerLosses never ask muster. They read what the clients and the servers have
// logged.

// judgeOutages limits the time until a replacement serves its first client, and the time until it
// serves all others.
func (s *clientScenario) judgeOutages() {
	maxFailover := s.LeaseTTL + pick(s.t, time.Minute, 10*time.Second)
	maxDelay := pick(s.t, 15*time.Second, 3*time.Second)
	for _, c := range s.clients {
		history := s.seen.Clients[c.Name]
		var outages []time.Duration
		for i, loss := range s.losses {
			if nodeOfInstance(history.LastAnswer(loss.at).Server) != loss.node {
				continue
			}
			failover := s.timeUntilReplacementAnswers(c.server, loss)
			limit := min(failover, maxFailover) + maxDelay
			switch c.place {
			case inHostNetwork, busyOutside:
				limit *= 2 // the next packet is a retransmission, and TCP doubles the time between those
			case idleOutside:
				limit = loss.idleUntil - loss.at + maxDelay
			}
			answer, found := history.Recovery(loss.at)
			took := (answer.At - loss.at).Round(10 * time.Millisecond)
			if !found || took > limit {
				s.t.Errorf("loss %d: %s: the outage took %v, want at most %v; the replacement served after %v", i+1, c.Name, took, limit, failover)
			}
			outages = append(outages, took)
		}
		if len(outages) > 0 {
			s.t.Logf("%s: outages %v", c.Name, outages)
		}
	}
}

// timeUntilReplacementAnswers returns the time from a loss until any client got an answer from the
// server's new instance.
func (s *clientScenario) timeUntilReplacementAnswers(server string, loss powerLoss) time.Duration {
	first := time.Duration(math.MaxInt64)
	for _, c := range s.clients {
		answer, found := s.seen.Clients[c.Name].Recovery(loss.at)
		if found && c.server == server && nodeOfInstance(answer.Server) != survivorsNode {
			first = min(first, answer.At-loss.at)
		}
	}
	return first
}

// judgeErrors allows a client errors only between the death of its own server and its first answer
// from another one.
func (s *clientScenario) judgeErrors() {
	for _, c := range s.clients {
		history := s.seen.Clients[c.Name]
		for _, e := range history {
			if e.Error != "" && e.At > s.began && !s.hasLostItsServer(history, e.At) {
				s.t.Errorf("%s: failed %v into the test, although %s was alive: %s", c.Name, e.At-s.began, history.LastAnswer(e.At).Server, e.Error)
				break
			}
		}
	}
}

// hasLostItsServer reports whether the instance that last answered a client was dead at the given
// time.
func (s *clientScenario) hasLostItsServer(history outage.History, at time.Duration) bool {
	instance := history.LastAnswer(at).Server
	return slices.ContainsFunc(s.losses, func(loss powerLoss) bool {
		return loss.at <= at && loss.node == nodeOfInstance(instance) && history.LastAnswer(loss.at).Server == instance
	})
}

// judgeRows requires that PostgreSQL still has each row that it has acknowledged.
func (s *clientScenario) judgeRows() {
	url := "postgresql://postgres@" + s.nodePort("postgres")
	out, err := s.net.Run(s.outside, filepath.Join(s.postgresBin, "psql"), "-XAtq", "-c", "select id from orders", url)
	s.noError(err)
	stored := map[string]bool{}
	for row := range strings.FieldsSeq(out) {
		stored[row] = true
	}
	var acknowledged, lost int
	for _, history := range s.seen.Clients {
		for _, e := range history {
			if e.Row == "" {
				continue
			}
			acknowledged++
			if !stored[e.Row] {
				lost++
			}
		}
	}
	if acknowledged == 0 || lost > 0 {
		s.t.Errorf("%d of %d acknowledged rows are lost", lost, acknowledged)
	}
}

// judgeServerLogs requires that no server has crashed, that each loss has caused one start, and
// that a fenced server never ran twice.
func (s *clientScenario) judgeServerLogs() {
	for _, server := range debianServers {
		text, err := os.ReadFile(filepath.Join(s.logs, server.name))
		s.noError(err)
		log := string(text)
		if line := regexp.MustCompile(".*(" + server.crash + ").*").FindString(log); line != "" {
			s.t.Errorf("%s has crashed: %s", server.name, line)
		}
		want := 1
		if !server.survives {
			want += len(s.losses)
		}
		starts := regexp.MustCompile(`instance \S+ starts`).FindAllString(log, -1)
		if !server.fenced {
			starts = withoutReplacedInstances(starts)
		}
		if len(starts) != want {
			s.t.Errorf("%s has started %d times, want %d: %q", server.name, len(starts), want, starts)
		}
		// PostgreSQL logs each connection with the name of its instance, also those of the probes.
		// Two instances would take turns.
		turns := slices.Compact(regexp.MustCompile(`instance node\S+`).FindAllString(log, -1))
		if server.fenced && len(turns) > len(starts) {
			s.t.Errorf("two instances of %s have run at the same time: %q", server.name, turns)
		}
	}
}

// withoutReplacedInstances omits the starts of instances that already had a successor. A rebooted
// agent starts its fast pods without a coordinator, and stops them when it learns that they have
// moved. The class fast allows that overlap.
func withoutReplacedInstances(starts []string) (current []string) {
	for _, start := range starts {
		replaced := slices.Contains(current, start) && start != current[len(current)-1]
		if !replaced {
			current = append(current, start)
		}
	}
	return current
}

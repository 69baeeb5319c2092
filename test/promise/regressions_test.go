package promise

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// exactly returns a fault between two times, such as "1m25s".
func exactly(from, to, subject string, kind faultKind) fault {
	parse := func(text string) time.Duration {
		parsed, err := time.ParseDuration(text)
		if err != nil {
			panic(err)
		}
		return parsed
	}
	return newFault(subject, kind, parse(from), parse(to))
}

// Random histories have found these cases. Each depends on the moments of the attempts, so it keeps
// its seed, periods and exact times.
func TestPromiseHoldsInHistoriesThatOnceBrokeIt(t *testing.T) {
	testenv.Slow(t, "simulates up to an hour for each history")
	for name, history := range map[string]struct {
		seed   uint64
		layout string
		// periods and waits are in seconds, in the order of the checks in newWorld.
		periods, waits []time.Duration
		faults         []fault
	}{
		"a suspect outpost returns with the uplink": {
			788, "aaao", []time.Duration{30, 30, 60, 5, 15, 30, 30}, []time.Duration{10, 60, 60, 60, 240, 10, 0}, []fault{
				exactly("1m25s", "3m44s", "o4", liesFail),
				exactly("3m18s", "11m31s", "http://local2.test/", refuses),
				exactly("4m3s", "6m33s", "", takeover),
				exactly("4m36s", "7m14s", home, noUplink),
			},
		},
		"a node often meets the end of a crash": {
			973, "ao", []time.Duration{30, 60, 5, 15, 60, 15, 30}, []time.Duration{10, 10, 0, 240, 60, 60, 60}, []fault{
				exactly("4m12s", "21m10s", "http://local2.test/", hangs),
				exactly("7m51s", "21m3s", "a1", noPower),
				exactly("10m24s", "21m54s", "local", edited),
				exactly("17m59s", "18m2s", "", takeover),
				exactly("26m28s", "43m0s", "http://local2.test/", refuses).flapping(52, 18),
				exactly("29m8s", "29m58s", "o2", noPower),
				exactly("36m11s", "36m21s", "", wrongClock).withOffset(-30 * minute),
				exactly("37m8s", "49m28s", "local", paused),
				exactly("37m49s", "37m52s", "", takeover),
				exactly("40m55s", "49m40s", "o2", liesSilence),
				exactly("42m40s", "42m43s", "", takeover),
			},
		},
		"an edit during the wait for another zone": {
			2778, "aab", []time.Duration{5, 60, 30, 60, 30, 15, 60}, []time.Duration{60, 60, 240, 240, 60, 240, 60}, []fault{
				exactly("1m24s", "20m47s", home, noUplink),
				exactly("2m10s", "12m46s", "local", paused),
				exactly("2m33s", "11m25s", "cart", edited),
				exactly("6m45s", "6m48s", "", takeover),
				exactly("9m53s", "12m2s", "web", edited),
				exactly("12m8s", "22m27s", "b", noPower),
				exactly("13m27s", "13m30s", "", restore).withOffset(12*minute + 46*second),
			},
		},
		"a takeover while a suspect node fails only a few hosts": {
			3828, "aaao", []time.Duration{30, 30, 30, 5, 15, 15, 15}, []time.Duration{60, 0, 0, 60, 60, 10, 0}, []fault{
				exactly("4m5s", "16m45s", "http://shop2.test/", refuses),
				exactly("5m28s", "14m11s", web1, refuses),
				exactly("9m46s", "18m14s", "uplink", refuses),
				exactly("13m13s", "27m24s", "a1", liesFail),
				exactly("14m27s", "23m58s", "cart", hangs),
				exactly("14m34s", "17m4s", "", takeover),
				exactly("18m56s", "38m44s", "uplink", hangs),
				exactly("19m57s", "29m44s", "http://web3.test/", hangs),
				exactly("21m17s", "31m28s", "shop", noSecret),
				exactly("24m7s", "24m10s", "", wrongClock).withOffset(-30 * minute),
				exactly("25m16s", "34m55s", "http://pinned1.test/", hangs),
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(history.layout)
			w.seed = history.seed
			for i, c := range w.checks {
				c.period, c.alertAfter = history.periods[i]*second, history.waits[i]*second
			}
			w.add(history.faults...)
			w.length += calmTime
			// The judge allows a long warning after short spells, but none of these targets is
			// flaky.
			for subject, spans := range runAndJudge(t, w).spans {
				for _, s := range spans {
					if s.Annotations["reason"] == "Flaky" {
						t.Errorf("%s is called flaky at %v", subject, s.from)
					}
				}
			}
		})
	}
}

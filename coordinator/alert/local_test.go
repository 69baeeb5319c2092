package alert

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

// localFixture has RunLocal in place of a term's Alerter. It begins without a leader.
type localFixture struct {
	*fixture
	path   string
	led    atomic.Bool
	config atomic.Pointer[Config]
}

func runLocal(t *testing.T, test func(*localFixture)) {
	run(t, func(f *fixture) {
		f.cfg.ClusterAlerts = true
		f.cfg.Webhooks = append(f.cfg.Webhooks, "team=http://named")
		local := &localFixture{fixture: f, path: filepath.Join(f.t.TempDir(), "alerts.json")}
		local.restart()
		test(local)
	})
}

func (f *localFixture) restart() {
	f.stop()
	f.config.Store(new(f.cfg))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { RunLocal(ctx, rules.Leaderless("m1", f.led.Load), f.config.Load, f.path, f.deps.Log) })
	f.stop = func() {
		cancel()
		running.Wait()
	}
	f.sleep(time.Second / 2) // later changes fall between two evaluations
}

func TestNoLeaderReachesAllReceiversOnceAcrossRestarts(t *testing.T) {
	runLocal(t, func(f *localFixture) {
		f.want(45*time.Second, "hook")
		f.want(20*time.Second, "hook", "NoLeader")
		f.want(0, "named", "NoLeader")
		f.wantMessages(0, "chat", 1)
		f.want(time.Minute, "manager", "NoLeader", "NoLeader")
		f.restart()
		f.want(time.Hour, "hook")
		f.led.Store(true)
		f.restart()
		f.want(time.Minute, "hook", "NoLeader resolved")
		f.restart()
		f.wantMessages(time.Hour, "chat", 1)
		f.wantMessages(0, "watchdog", 0)
	})
}

func TestNoLeaderNeedsNoWorkingFileAndRetries(t *testing.T) {
	for _, damage := range []func(string) error{
		func(path string) error { return os.Mkdir(path, 0o700) },
		func(path string) error { return os.WriteFile(path, []byte(`{"a`), 0o600) },
	} {
		runLocal(t, func(f *localFixture) {
			if err := damage(f.path); err != nil {
				f.t.Fatal(err)
			}
			f.restart()
			f.on("hook", status(http.StatusBadGateway))
			f.want(10*time.Minute, "named", "NoLeader")
			f.on("hook", nil)
			f.want(time.Minute, "hook", "NoLeader")
		})
	}
}

func TestNoLeaderFollowsTheSettings(t *testing.T) {
	runLocal(t, func(f *localFixture) {
		f.want(time.Minute, "hook", "NoLeader")
		f.cfg.Webhooks = []string{hookURL, "http://new"}
		f.config.Store(new(f.cfg))
		f.want(time.Minute, "new", "NoLeader")
		f.cfg.ClusterAlerts = false
		f.config.Store(new(f.cfg))
		f.want(time.Hour, "hook", "NoLeader turned off")
	})
}

func TestFlappingLeadershipGivesOneAlertIfItIsMostlyAbsent(t *testing.T) {
	rhythms := []struct{ absent, present time.Duration }{{2, 1}, {3, 10}, {11, 10}, {40, 5}, {30, 29}, {90, 20}, {45, 100}}
	if testing.Short() {
		rhythms = rhythms[:2]
	}
	for _, seconds := range rhythms {
		runLocal(t, func(f *localFixture) {
			for start := time.Now(); time.Since(start) < 4*time.Minute; {
				f.led.Store(false)
				f.sleep(seconds.absent * time.Second)
				f.led.Store(true)
				f.sleep(seconds.present * time.Second)
			}
			if seconds.absent > seconds.present {
				f.want(time.Minute, "hook", "NoLeader", "NoLeader resolved")
			}
			f.want(time.Hour, "hook")
		})
	}
}

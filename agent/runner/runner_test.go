package runner_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestPodStartsWhenAssignedAndStopsWhenUnassigned(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.settle(time.Second)
		begin := time.Now()
		b.fullSync(1, fenced(pod("a"), 7))
		for len(b.running()) == 0 {
			b.settle(time.Millisecond)
		}
		if took := time.Since(begin); took > 50*time.Millisecond {
			t.Errorf("it took %v of fake time", took)
		}
		s := b.mustStatus("a", 7)
		if s.Status.Phase != spec.PhaseRunning || !s.Status.Ready() || s.Status.PodIP != "127.77.1.1" || s.Stopped {
			t.Errorf("status %+v", s)
		}
		b.fullSync(1)
		b.settle(2 * time.Second)
		if _, ok := b.status("a", 7); ok || len(b.slots) != 0 || len(b.running()) != 0 || len(b.ips) != 0 {
			t.Errorf("present %v, running %v, addresses %v after a full sync without the pod", ok, b.running(), b.ips)
		}
		if files, _ := os.ReadDir(b.cfg.StateDir); len(files) != 0 {
			t.Errorf("files left: %v", files)
		}
	})
}

func TestSpareOthersKeepsOnlyUnfencedPods(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1), fenced(pod("b"), 2))
		b.settle(time.Second)
		b.r.Assign(runner.Assignments{Session: 2, Full: true, SpareOthers: true, Assigned: []runner.Assignment{fast(pod("c"), 3)}})
		b.r.Acked(nil, []container.PodRef{{UID: "a", Epoch: 1}}) // the coordinator does not know pod a
		b.settle(10 * time.Second)
		if _, ok := b.status("a", 1); !ok || len(b.running()) != 2 {
			t.Errorf("present %v, %d containers run, want those of a and c", ok, len(b.running()))
		}
		b.r.Assign(runner.Assignments{Session: 2})
		b.settle(10 * time.Second)
		if _, ok := b.status("a", 1); ok || len(b.running()) != 1 {
			t.Errorf("present %v, %d containers run, want that of c", ok, len(b.running()))
		}
	})
}

func TestSparedPodYieldsToNewPodOfSameName(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		again := pod("b")
		again.Name = pod("a").Name
		b.r.Assign(runner.Assignments{Session: 2, Full: true, SpareOthers: true, Assigned: []runner.Assignment{fast(again, 2)}})
		b.settle(10 * time.Second)
		if _, ok := b.status("a", 1); ok || len(b.running()) != 1 {
			t.Errorf("the first is present: %v, %d containers run, want that of the second", ok, len(b.running()))
		}
		if s := b.mustStatus("b", 2); !s.Status.Ready() {
			t.Errorf("the second is %+v", s.Status)
		}
	})
}

func TestDeltaStopsOnlyWhatItRemoves(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1), fast(pod("b"), 2))
		b.settle(time.Second)
		b.r.Assign(runner.Assignments{Session: 1, Assigned: []runner.Assignment{fast(pod("c"), 3)}})
		b.settle(time.Second)
		if n := len(b.running()); n != 3 {
			t.Fatalf("%d containers run, want 3", n)
		}
		b.r.Assign(runner.Assignments{Session: 1, Removed: []container.PodRef{{UID: "a", Epoch: 1}, {UID: "b", Epoch: 1}}})
		b.settle(time.Second)
		if _, ok := b.status("a", 1); ok || len(b.running()) != 2 {
			t.Errorf("a present %v, running %v", ok, b.running())
		}
		b.fullSync(0)
		b.settle(time.Second)
		if len(b.running()) != 2 {
			t.Error("a full sync from an older session was applied")
		}
	})
}

func TestStoppedIsReportedOnlyWhenDurableAndKeptUntilUnassigned(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		a := fast(pod("a"), 1)
		a.Stop, a.StopReason = true, "drain"
		if err := os.Rename(b.cfg.StateDir, b.dir+"/away"); err != nil { // make state writes fail
			t.Fatal(err)
		}
		b.fullSync(1, a)
		b.settle(10 * time.Second)
		if s := b.mustStatus("a", 1); s.Stopped || len(b.running()) != 0 {
			t.Errorf("stopped %v while the state cannot be saved, running %v", s.Stopped, b.running())
		}
		if n := strings.Count(b.log.String(), "cannot write pod state"); n != 1 {
			t.Errorf("%d lines about the disk, want 1", n)
		}
		if err := os.Rename(b.dir+"/away", b.cfg.StateDir); err != nil {
			t.Fatal(err)
		}
		b.settle(3 * time.Second)
		if s := b.mustStatus("a", 1); !s.Stopped || s.Status.Phase != spec.PhaseRunning {
			t.Errorf("stopped %v, phase %s", s.Stopped, s.Status.Phase)
		}
		for range 2 { // the pod stays stopped after its status is acknowledged and the agent restarts
			b.r.Acked([]container.PodRef{{UID: "a", Epoch: 1}}, nil)
			b.stop()
			b.start()
			b.fullSync(2, fast(pod("a"), 1))
			b.settle(5 * time.Second)
			if s := b.mustStatus("a", 1); !s.Stopped || b.calls("StartContainer") != 1 {
				t.Fatalf("stopped %v, starts %d", s.Stopped, b.calls("StartContainer"))
			}
		}
		b.fullSync(3)
		b.settle(2 * time.Second)
		if _, ok := b.status("a", 1); ok {
			t.Error("still present after a full sync without the pod")
		}
	})
}

func TestUnstartedPodCanStopOnFullDisk(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		if err := os.Rename(b.cfg.StateDir, b.dir+"/away"); err != nil { // make state writes fail
			t.Fatal(err)
		}
		for range 20 {
			b.fake.FailNext("EnsurePod", syscall.ENOSPC)
		}
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		if b.failures.Load() == 0 {
			t.Error("Deps.Failed was not called")
		}
		a := fast(pod("a"), 1)
		a.Stop, a.StopReason = true, "cannot-start"
		b.fullSync(1, a)
		b.settle(5 * time.Second)
		if s := b.mustStatus("a", 1); !s.Stopped {
			t.Error("not stopped, although the pod never ran and has no state file")
		}
	})
}

func TestNewerEpochWaitsForTheOlder(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{TermTakes: 5 * time.Second}
		}
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		b.r.Assign(runner.Assignments{Session: 1, Assigned: []runner.Assignment{fast(pod("a"), 2)}})
		renamed := pod("z")
		renamed.Name = "pod-a"
		b.r.Assign(runner.Assignments{Session: 1, Assigned: []runner.Assignment{fast(renamed, 3)}})
		b.settle(4 * time.Second)
		if n := b.calls("EnsurePod"); n != 1 {
			t.Errorf("%d sandboxes while the older epoch stops", n)
		}
		b.settle(3 * time.Second)
		if s := b.mustStatus("a", 2); s.Status.Phase != spec.PhaseRunning || s.Status.PodIP != "127.77.1.1" {
			t.Errorf("the newer epoch: %+v", s.Status)
		}
		if _, ok := b.status("a", 1); ok {
			t.Error("the older epoch is still present")
		}
		if n := b.calls("EnsurePod z"); n != 0 {
			t.Error("two pods of the same name are running")
		}
	})
}

func TestAgentRestartTouchesNothing(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		p := pod("a")
		p.Spec.Containers[0].Readiness = &spec.Probe{Handler: spec.Handler{TCP: &spec.TCPAction{}}, Period: time.Second}
		b.fullSync(1, fast(p, 1), fenced(pod("f"), 2))
		b.settle(time.Second)
		row := b.rows[spec.ProbeID{PodUID: "a", Container: "web", Kind: spec.Readiness}]
		if row.Address != b.ips["a"] || row.Address == "" || !row.Started || row.Adopted || row.Instance == "" {
			t.Fatalf("row %+v", row)
		}
		b.reports.Add(prober.Report{ID: row.ID, Instance: row.Instance, Outcome: spec.OutcomeSuccess, Verdict: spec.ResultSuccess})
		b.settle(time.Second)
		before, calls := b.mustStatus("a", 1), len(b.fake.Calls())
		if !before.Status.Ready() {
			t.Fatalf("not ready: %+v", before.Status)
		}
		b.stop()
		b.start()
		b.settle(time.Minute) // no assignments arrive during this time
		if after := b.mustStatus("a", 1); !reflect.DeepEqual(before, after) {
			t.Errorf("status\n%+v\nwas\n%+v", after, before)
		}
		if n := len(b.fake.Calls()); n != calls {
			t.Errorf("calls %v", b.fake.Calls()[calls:])
		}
		if !slices.Equal(b.adopted, []string{"f"}) {
			t.Errorf("slots adopted: %v, want f's", b.adopted)
		}
		if row := b.rows[row.ID]; !row.Adopted || !row.Started {
			t.Errorf("row after the restart %+v", row)
		}
		b.fake.Exit(b.running()[0], 1)
		b.settle(time.Second)
		if len(b.running()) != 2 {
			t.Error("a crashed container was not restarted without a coordinator")
		}
	})
}

func TestFencedPodsAfterARebootWaitAndOthersDoNot(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1), fenced(pod("f"), 2))
		b.settle(time.Second)
		b.stop()
		b.fake = containertest.NewFake() // a reboot leaves no containers
		b.start()
		b.settle(time.Minute)
		if s := b.mustStatus("a", 1); s.Status.Phase != spec.PhaseRunning || s.Status.Containers[0].Restarts != 1 {
			t.Errorf("fast pod: %+v", s.Status)
		}
		if b.calls("EnsurePod f") != 0 {
			t.Fatal("a fenced pod was started from disk")
		}
		b.fullSync(2, fast(pod("a"), 1), fenced(pod("f"), 2))
		b.settle(time.Second)
		if b.calls("EnsurePod f") != 1 || len(b.running()) != 2 {
			t.Errorf("calls %v", b.fake.Calls())
		}
	})
}

func TestFencedPodStartsAgainOnlyUnderALaterSession(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(4, fenced(pod("f"), 2))
		b.settle(time.Second)
		b.fake.Die("f", "LeaseExpired")
		b.settle(time.Minute)
		select {
		case <-b.r.Reopen():
		default:
			t.Error("no new session was requested")
		}
		b.fullSync(4, fenced(pod("f"), 2))
		b.settle(time.Minute)
		s := b.mustStatus("f", 2)
		if b.calls("StartContainer") != 1 || s.Stopped || s.Status.Phase != spec.PhaseRunning {
			t.Fatalf("starts %d, status %+v", b.calls("StartContainer"), s)
		}
		if last := s.Status.Containers[0].Last.Terminated; last == nil || last.Reason != "LeaseExpired" {
			t.Errorf("last state %+v", last)
		}
		b.stop()
		b.start()
		b.settle(time.Minute)
		if b.calls("StartContainer") != 1 {
			t.Fatal("the agent's restart started the pod")
		}
		b.fullSync(5, fenced(pod("f"), 2))
		b.settle(time.Second)
		if b.calls("StartContainer") != 2 || len(b.running()) != 1 {
			t.Errorf("starts %d, running %v", b.calls("StartContainer"), b.running())
		}
		select {
		case <-b.r.Reopen():
			t.Error("the expired sandbox caused a second request for a new session")
		default:
		}
	})
}

func TestNewSessionClearsReopenRequest(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(4, fenced(pod("f"), 2))
		b.settle(time.Second)
		b.fake.Die("f", "LeaseExpired")
		b.settle(time.Minute)
		b.fullSync(5, fenced(pod("f"), 2))
		b.settle(time.Second)
		select {
		case <-b.r.Reopen():
			t.Error("another session was requested")
		default:
		}
		if len(b.running()) != 1 {
			t.Error("the pod did not resume")
		}
	})
}

func TestStartIsTriedAgainWhileTheLeaseIsShort(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.settle(time.Second)
		for range 5 {
			b.fake.FailNext("EnsurePod", fmt.Errorf("page: %w", container.ErrFenced))
		}
		b.refuse(true)
		b.fullSync(1, fenced(pod("f"), 2))
		b.settle(time.Second)
		b.refuse(false)
		b.settle(1200 * time.Millisecond)
		if len(b.running()) != 1 || b.hasEvent("Warning") {
			t.Errorf("running %v, events %v", b.running(), b.recordedEvents())
		}
	})
}

func TestDeadSupervisorIsReplacedOnce(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		b.fake.Die("a", "SupervisorDied")
		b.settle(time.Minute)
		if b.calls("StopPod") != 1 || b.calls("EnsurePod") != 2 || len(b.running()) != 1 {
			t.Errorf("calls %v", b.fake.Calls())
		}
		if !b.hasEvent("Warning SupervisorDied") {
			t.Errorf("events %v", b.recordedEvents())
		}
	})
}

func TestStuckCallBlocksNoOtherPod(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(ref container.PodRef, _ container.ContainerConfig) containertest.Behaviour {
			if strings.HasPrefix(ref.UID, "stuck") {
				return containertest.Behaviour{StartTakes: time.Hour}
			}
			return containertest.Behaviour{}
		}
		var set []runner.Assignment
		for i := range 40 { // more than maxStarts
			set = append(set, fast(pod(fmt.Sprintf("stuck%02d", i)), int64(i+1)))
		}
		b.fullSync(1, set...)
		b.settle(time.Second)
		b.fullSync(1, append(set, fast(pod("good"), 100))...)
		b.settle(10 * time.Second)
		if len(b.running()) != 1 {
			t.Errorf("running %v, want good to run despite the stuck pods", b.running())
		}
		begin := time.Now()
		b.stop()
		if took := time.Since(begin); took > time.Second {
			t.Errorf("the runner took %v to end with calls in flight", took)
		}
		b.start()
	})
}

func TestContainerDoesNotWaitForTheSandboxesOfOtherPods(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.sandboxTakes = time.Second
		var set []runner.Assignment
		for i := range 40 { // more than twice maxStarts
			set = append(set, fast(pod(fmt.Sprintf("moved%02d", i)), int64(i+1)))
		}
		b.fullSync(1, set...)
		b.settle(b.sandboxTakes / 2)
		for range 3 {
			b.settle(b.sandboxTakes)
			if running, sandboxes := len(b.running()), b.calls("EnsurePod"); running == 0 || running != sandboxes {
				t.Errorf("%d containers run in %d sandboxes, want one in each", running, sandboxes)
			}
		}
	})
}

func TestWaitingForLeaseBlocksNoOtherPod(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.slotTakes = time.Second
		var set []runner.Assignment
		for i := range 40 { // more than maxStarts
			set = append(set, fenced(pod(fmt.Sprintf("waits%02d", i)), int64(i+1)))
		}
		b.fullSync(1, set...)
		b.settle(100 * time.Millisecond)
		b.fullSync(1, append(set, fast(pod("good"), 100))...)
		b.settle(100 * time.Millisecond)
		if len(b.running()) != 1 {
			t.Errorf("running %v, want pod good to start before the waiting pods", b.running())
		}
		b.settle(time.Second)
		if len(b.running()) != 41 {
			t.Errorf("%d run, want all", len(b.running()))
		}
	})
}

func TestAbsenceMeansNothingInAnIncompleteList(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		b.stop()
		b.fake.SetIncomplete(true)
		b.start()
		all, complete := b.r.All(t.Context())
		if complete || len(all) != 1 {
			t.Errorf("complete %v with %d pods", complete, len(all))
		}
		b.r.Assign(runner.Assignments{Session: 2, Assigned: []runner.Assignment{fast(pod("b"), 2)}})
		b.settle(time.Minute)
		if b.calls("EnsurePod b") != 0 {
			t.Error("started although it might run already")
		}
		b.fake.SetIncomplete(false)
		b.settle(2 * time.Second)
		if _, complete := b.r.All(t.Context()); !complete || len(b.running()) != 2 {
			t.Errorf("complete %v, running %v", complete, b.running())
		}
	})
}

func TestOutdatedListingDoesNotBringARemovedPodBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.listTakes = 700 * time.Millisecond
		b.start()
		for i := range int64(20) { // remove pods at many moments of a List call
			b.fullSync(1, fast(pod("a"), i+1))
			b.settle(5*time.Second + time.Duration(i)*70*time.Millisecond)
			b.fullSync(1)
			b.settle(5 * time.Second)
		}
		if log := b.log.String(); strings.Contains(log, "unknown pod") {
			t.Error(log)
		}
		b.stop()
	})
}

func TestOutdatedListingIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.listTakes = 700 * time.Millisecond
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{StartTakes: 900 * time.Millisecond} // the container finishes starting during a List call
		}
		b.start()
		b.settle(1900 * time.Millisecond) // a slow List call is now in progress, and will miss the pod added below
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(10 * time.Second)
		if s := b.mustStatus("a", 1); b.calls("EnsurePod") != 1 || b.calls("StartContainer") != 1 || s.Status.Containers[0].Restarts != 0 {
			t.Errorf("calls %v", b.fake.Calls())
		}
		b.fullSync(1) // remove the pod while a List call is in progress
		b.settle(10 * time.Second)
		if n := b.calls("StopPod"); n != 1 {
			t.Errorf("removed %d times", n)
		}
		b.stop()
	})
}

func TestUnknownPodIsReportedThenRemovedByFullSync(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1), fast(pod("b"), 2))
		b.settle(time.Second)
		b.stop()
		for _, uid := range []string{"a.1", "b.2"} { // delete the first state file and damage the second
			path := filepath.Join(b.cfg.StateDir, uid+".json")
			if _, err := os.Stat(path); err != nil {
				t.Fatal(err)
			}
			if uid == "a.1" {
				os.Remove(path)
			} else if err := os.WriteFile(path, []byte(`{"Version":1,"Ref`), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		b.start()
		b.settle(time.Minute)
		if n := strings.Count(b.log.String(), "pod state file is damaged"); n != 1 {
			t.Errorf("%d lines about the damaged file, want 1", n)
		}
		if all, complete := b.r.All(t.Context()); len(all) != 2 || !complete || len(b.running()) != 2 {
			t.Fatalf("present %v, complete %v, running %v", all, complete, b.running())
		}
		b.fullSync(2, fast(pod("a"), 1))
		b.settle(2 * time.Second)
		if s := b.mustStatus("a", 1); s.Status.Phase != spec.PhaseRunning || b.calls("StartContainer a/") != 1 {
			t.Errorf("a: %+v, calls %v", s.Status, b.fake.Calls())
		}
		if _, ok := b.status("b", 2); ok || len(b.running()) != 1 {
			t.Errorf("b present %v, running %v", ok, b.running())
		}
	})
}

func TestNotYoursReplyStopsPod(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		b.r.Acked(nil, []container.PodRef{{UID: "a", Epoch: 1}, {UID: "x", Epoch: 9}})
		b.settle(2 * time.Second)
		if said, err := b.r.Next(t.Context(), 100); err != nil || len(said) != 1 || !said[0].Stopped {
			t.Errorf("reported %+v, %v; want a stopped pod", said, err)
		}
		if _, ok := b.status("a", 1); ok || len(b.running()) != 0 {
			t.Errorf("present %v, running %v", ok, b.running())
		}
	})
}

func TestLatestStatusIsResentUntilAcknowledged(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("a"), 1), fast(pod("b"), 2))
		b.settle(time.Second)
		first, err := b.r.Next(t.Context(), 100)
		if err != nil || len(first) != 2 || first[0].Status.Phase != spec.PhaseRunning || first[1].Status.Phase != spec.PhaseRunning {
			t.Fatalf("statuses %+v, err %v; want the latest of each, once", first, err)
		}
		b.r.Acked([]container.PodRef{{UID: "a", Epoch: 1}}, nil)
		ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
		defer cancel()
		if again, err := b.r.Next(ctx, 100); err != nil || len(again) != 1 || again[0].UID != "b" {
			t.Errorf("resent %+v, err %v; want the unacknowledged b", again, err)
		}
		b.r.Acked([]container.PodRef{{UID: "b", Epoch: 2}}, nil)
		if s, err := b.r.Next(ctx, 100); err == nil {
			t.Errorf("reported %+v without a change", s)
		}
	})
}

// Rules 5.1.1, 3.2.1 and 8.1 of docs/reference/probes.md.
func TestLivenessFailureRestartsContainerAndUpdatesProbes(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		p := pod("a")
		p.Spec.Containers[0].Liveness = &spec.Probe{
			Handler: spec.Handler{Exec: &spec.ExecAction{Command: []string{"test", "$(FILE)", "$(POD)", "$$x"}}},
		}
		p.Spec.Containers[0].Env = []spec.EnvVar{{Name: "FILE", Value: "/x"}, {Name: "POD", FieldPath: "metadata.name"}}
		b.fullSync(1, fast(p, 1))
		b.settle(time.Second)
		id := spec.ProbeID{PodUID: "a", Container: "web", Kind: spec.Liveness}
		row := b.rows[id]
		if want := []string{"test", "/x", "", "$x"}; !slices.Equal(row.Probe.Exec.Command, want) {
			t.Errorf("command %q, want %q (rule 3.2.1)", row.Probe.Exec.Command, want)
		}
		b.reports.Add(prober.Report{ID: id, Instance: row.Instance, Outcome: spec.OutcomeFailure, Verdict: spec.ResultFailure, Output: "no"})
		b.settle(time.Second)
		if next := b.rows[id]; next.Instance == row.Instance || !next.Running || b.calls("StopContainer "+string(row.Instance)+" 30s") != 1 {
			t.Errorf("row %+v, calls %v", next, b.fake.Calls())
		}
		if !b.hasEvent("pod-a spec.containers{web} Normal Killing Container web failed liveness probe, will be restarted") ||
			!b.hasEvent("Warning Unhealthy Liveness probe failed: no") {
			t.Errorf("events %v", b.recordedEvents())
		}
		a := fast(p, 1)
		a.Stop = true
		b.fullSync(1, a)
		b.settle(time.Second)
		if len(b.rows) != 0 {
			t.Errorf("rows left: %v", b.rows)
		}
	})
}

func TestShorterGraceShortensAStop(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{TermTakes: -1}
		}
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		deleted := pod("a")
		deleted.DeleteTime, deleted.DeleteGrace = time.Now(), time.Hour
		a := fast(deleted, 1)
		a.Stop = true
		b.fullSync(1, a)
		b.settle(10 * time.Second)
		sooner := *deleted
		sooner.DeleteGrace = 0
		a.Pod = &sooner
		b.fullSync(1, a)
		b.settle(3 * time.Second)
		if s := b.mustStatus("a", 1); !s.Stopped || s.Status.Phase != spec.PhaseFailed {
			t.Errorf("stopped %v, phase %s", s.Stopped, s.Status.Phase)
		}
	})
}

func TestFinishedPodDoesNotRerunAfterStateLoss(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		job := fast(pod("job"), 1)
		job.Finished = true
		b.fullSync(1, job)
		b.settle(5 * time.Second)
		if _, ok := b.status("job", 1); ok || len(b.fake.Calls()) > b.calls("List") {
			t.Errorf("present %v, calls %v", ok, b.fake.Calls())
		}
		deleted, stopped := job, fast(pod("other"), 2)
		deleted.Pod.DeleteTime = time.Now()
		stopped.Finished, stopped.Stop = true, true
		b.fullSync(1, deleted, stopped)
		b.settle(5 * time.Second)
		if d, s := b.mustStatus("job", 1), b.mustStatus("other", 2); !d.Stopped || !s.Stopped || b.calls("StartContainer") != 0 {
			t.Errorf("the deleted one has stopped: %v, the other: %v; calls %v", d.Stopped, s.Stopped, b.fake.Calls())
		}
	})
}

func TestBadAssignmentsAreRefused(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		for _, a := range []runner.Assignment{
			fast(pod("../x"), 1), fast(pod(""), 1), fast(pod("a"), 0), fast(&spec.Pod{Meta: spec.Meta{UID: "a"}, Spec: &spec.PodSpec{}}, 1),
		} {
			b.fullSync(1, a)
		}
		oversized := pod("a")
		oversized.Spec.Containers = make([]spec.Container, container.MaxContainers+1)
		b.fullSync(1, fast(oversized, 1))
		b.settle(time.Second)
		if all, _ := b.r.All(t.Context()); len(all) != 0 || strings.Count(b.log.String(), "assignment refused") != 5 {
			t.Errorf("pods %v, log:\n%s", all, b.log)
		}
	})
}

func TestFencedPodsNeedALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.leased = false
		b.start()
		b.fullSync(1, fenced(pod("f"), 1))
		b.settle(time.Second)
		if b.calls("EnsurePod") != 0 || !b.hasEvent("FailedCreatePodSandBox ensure sandbox: fenced pods: not supported") {
			t.Errorf("calls %v, events %v", b.fake.Calls(), b.recordedEvents())
		}
		b.stop()
	})
}

func TestLogsAndExecFindTheInstance(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(_ container.PodRef, c container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{Output: []string{fmt.Sprintf("attempt %d", c.Attempt)}}
		}
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		logs := func(previous bool) (string, error) {
			var out bytes.Buffer
			err := b.r.Logs(t.Context(), "a", "web", previous, container.LogOptions{Tail: -1}, &out)
			return out.String(), err
		}
		if _, err := logs(true); !errors.Is(err, runner.ErrNotStarted) {
			t.Errorf("previous logs of a first instance: %v", err)
		}
		b.fake.Exit(b.running()[0], 1)
		b.settle(time.Second)
		if now, err := logs(false); now != "attempt 1\n" || err != nil {
			t.Errorf("logs %q, %v", now, err)
		}
		if old, err := logs(true); old != "attempt 0\n" || err != nil {
			t.Errorf("previous logs %q, %v", old, err)
		}
		if err := b.r.Logs(t.Context(), "a", "x", false, container.LogOptions{}, &bytes.Buffer{}); !errors.Is(err, runner.ErrNotFound) {
			t.Errorf("logs of an unknown container: %v", err)
		}
		if _, err := b.r.Exec(t.Context(), "a", "web",
			container.Interaction{Stdout: io.Discard, Stderr: io.Discard, Argv: []string{"true"}}); err != nil {
			t.Errorf("exec: %v", err)
		}
		if _, err := b.r.Exec(t.Context(), "b", "web",
			container.Interaction{Stdout: io.Discard, Stderr: io.Discard}); !errors.Is(err, runner.ErrNotFound) {
			t.Errorf("exec in an unknown pod: %v", err)
		}
	})
}

func TestPodStartsOnlyWithItsHostPortsPublished(t *testing.T) {
	publishing := func() *spec.Pod {
		p := pod("a")
		p.Spec.Containers[0].Ports = []spec.Port{{Number: 8080, Protocol: "TCP", HostPort: 80}, {Number: 8081, Protocol: "TCP"}}
		return p
	}
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		b.published = map[string][]spec.Port{}
		b.start()
		p := publishing()
		b.fullSync(1, fast(p, 1))
		b.settle(time.Second)
		if got := b.published[p.UID]; len(got) != 1 || got[0].Protocol != "TCP" || got[0].HostPort != 80 || got[0].Number != 8080 {
			t.Errorf("published %v", got)
		}
	})
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(publishing(), 1))
		b.settle(time.Second)
		if !b.hasEvent("hostPort 80: this node has no pod network") {
			t.Errorf("events %v", b.recordedEvents())
		}
	})
}

func TestFinishedPodReleasesItsAddress(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		p := pod("a")
		p.Spec.RestartPolicy = spec.RestartNever
		b.fullSync(1, fast(p, 1))
		b.settle(time.Second)
		if b.ips["a"] == "" {
			t.Fatal("the pod has no address")
		}
		b.fake.Exit(b.running()[0], 0)
		b.settle(time.Second)
		if s := b.mustStatus("a", 1); len(b.ips) != 0 || s.Status.Phase != spec.PhaseSucceeded || b.calls("StopPod") != 0 {
			t.Errorf("addresses %v, phase %s, calls %v", b.ips, s.Status.Phase, b.fake.Calls())
		}
		if _, err := b.r.Dial(t.Context(), "a", 80); !errors.Is(err, container.ErrNotRunning) {
			t.Errorf("dialing the finished pod, whose address may be reused: %v", err)
		}
		b.stop()
		b.start()
		b.settle(time.Minute)
		if len(b.ips) != 0 {
			t.Errorf("addresses %v after a restart of the agent", b.ips)
		}
	})
}

func TestRestartedAgentReleasesAddressOfFinishedPod(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := fast(pod("a"), 1)
		a.Stop = true
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		address := b.ips["a"]
		b.fullSync(1, a)
		b.settle(time.Minute)
		if s := b.mustStatus("a", 1); !s.Stopped || address == "" || len(b.ips) != 0 {
			t.Fatalf("stopped %v, addresses %v", s.Stopped, b.ips)
		}
		b.stop()
		b.ips["a"] = address // simulate a crash between saving the final state and releasing the address
		b.start()
		b.settle(time.Second)
		if len(b.ips) != 0 {
			t.Errorf("addresses %v", b.ips)
		}
	})
}

func TestPodAssignedDuringFirstListingStartsPromptly(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		b.listTakes = 100 * time.Millisecond
		b.start()
		b.settle(b.listTakes / 2)
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		if len(b.running()) != 1 {
			t.Errorf("running %v", b.running())
		}
	})
}

func TestSharedPortCausesWarning(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		one, two := pod("a"), pod("b")
		one.Spec.Containers[0].Ports = []spec.Port{{Number: 8080}}
		two.Spec.Containers[0].Ports = []spec.Port{{Number: 8080}}
		b.fullSync(1, fast(one, 1))
		b.settle(time.Second)
		b.fullSync(1, fast(one, 1), fast(two, 2))
		b.settle(time.Second)
		if !b.hasEvent("pod-b  Warning PortShared port 8080 is declared by pod default/pod-a on this node too") {
			t.Errorf("events %v", b.recordedEvents())
		}
	})
}

func TestIdleNodeWritesAndReportsNothing(t *testing.T) {
	idle := 10 * time.Minute
	if testing.Short() {
		idle = time.Minute
	}
	withFixture(t, func(t *testing.T, b *fixture) {
		var set []runner.Assignment
		for i := range 50 {
			set = append(set, fast(pod(fmt.Sprintf("p%02d", i)), int64(i+1)))
		}
		b.fullSync(1, set...)
		b.settle(5 * time.Second)
		all, err := b.r.Next(t.Context(), 1000)
		if err != nil || len(all) != 50 {
			t.Fatalf("%d statuses, err %v", len(all), err)
		}
		for _, s := range all {
			b.r.Acked([]container.PodRef{{UID: s.UID, Epoch: s.Epoch}}, nil)
		}
		before := modTimes(t, b.cfg.StateDir)
		ctx, cancel := context.WithTimeout(t.Context(), idle)
		defer cancel()
		if s, err := b.r.Next(ctx, 1000); err == nil {
			t.Errorf("%d statuses while idle", len(s))
		}
		if after := modTimes(t, b.cfg.StateDir); !reflect.DeepEqual(before, after) {
			t.Error("state files were written while idle")
		}
	})
}

func modTimes(t *testing.T, dir string) map[string]time.Time {
	t.Helper()
	all := map[string]time.Time{}
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			t.Fatal(err)
		}
		all[e.Name()] = info.ModTime()
	}
	return all
}

func TestAPodWhoseVolumeOutgrowsItsLimitIsEvicted(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var used atomic.Int64
		b.fake.Disk = func(container.PodRef) container.DiskUsage {
			return container.DiskUsage{Volumes: map[string]int64{"small": used.Load(), "any": 1 << 40, "memory": 1 << 40}}
		}
		p := pod("a")
		p.Spec.Volumes = []spec.Volume{
			{Name: "small", EmptyDir: &spec.EmptyDir{SizeLimit: 3 << 20}}, {Name: "any", EmptyDir: &spec.EmptyDir{}},
			{Name: "memory", EmptyDir: &spec.EmptyDir{SizeLimit: 1, Memory: true}}, {Name: "host", HostPath: "/"},
		}
		b.fullSync(1, fast(p, 1), fast(pod("b"), 2))
		used.Store(3 << 20)
		b.settle(time.Minute)
		if s := b.mustStatus("a", 1); s.Status.Phase != spec.PhaseRunning {
			t.Fatalf("%+v at its limit", s.Status)
		}
		used.Add(1)
		b.settle(30 * time.Second)
		s := b.mustStatus("a", 1)
		if s.Status.Phase != spec.PhaseFailed || s.Status.Reason != "Evicted" ||
			s.Status.Message != `Usage of EmptyDir volume "small" exceeds the limit "3Mi".` {
			t.Errorf("%+v", s.Status)
		}
		if running := b.running(); len(running) != 1 {
			t.Errorf("running %v, want only the other pod's", running)
		}
		if strings.Contains(b.log.String(), "cannot measure disk use") {
			t.Error(b.log.String())
		}
	})
}

func TestLocalPodsReportsLiveBindings(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a, c := fast(pod("a"), 1), fast(pod("c"), 3)
		b.fullSync(1, a, fenced(pod("b"), 2), c)
		b.settle(time.Second)
		c.Stop, c.StopReason = true, "drain"
		b.fullSync(1, a, fenced(pod("b"), 2), c)
		b.settle(10 * time.Second)
		is := func() map[string]spec.LocalPod {
			all := map[string]spec.LocalPod{}
			for _, pe := range b.r.LocalPods(t.Context()) {
				all[pe.UID] = pe
			}
			return all
		}
		got := is()
		want := map[string]spec.LocalPod{"a": {UID: "a", Epoch: 1, Live: true}, "b": {UID: "b", Epoch: 2, Live: true}, "c": {UID: "c", Epoch: 3}}
		if !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		b.refuse(true) // simulate an expired lease while pod b is still running
		if got := is()["b"]; got.Live {
			t.Errorf("live only because its process runs: %v", got)
		}
		if got := is()["a"]; !got.Live {
			t.Errorf("a running fast pod is not live: %v", got)
		}
	})
}

func TestNeverPodStartsOnlyAfterItsStartIsOnDisk(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		if err := os.Rename(b.cfg.StateDir, b.dir+"/away"); err != nil { // make state writes fail
			t.Fatal(err)
		}
		a := fast(pod("a"), 1)
		a.Pod.Spec.RestartPolicy = spec.RestartNever
		b.fullSync(1, a)
		b.settle(10 * time.Second)
		if len(b.running()) != 0 {
			t.Fatal("started without a record")
		}
		if err := os.Rename(b.dir+"/away", b.cfg.StateDir); err != nil {
			t.Fatal(err)
		}
		b.settle(time.Minute)
		if len(b.running()) != 1 {
			t.Error("not started after the disk has recovered")
		}
	})
}

func TestNeverPodWithLostStateFails(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := fast(pod("a"), 1)
		a.Pod.Spec.RestartPolicy, a.MayHaveStarted = spec.RestartNever, true
		b.fullSync(1, a)
		b.settle(time.Minute)
		if s := b.mustStatus("a", 1); s.Status.Phase != spec.PhaseFailed || b.calls("EnsurePod") != 0 {
			t.Errorf("phase %s, calls %v", s.Status.Phase, b.fake.Calls())
		}
	})
}

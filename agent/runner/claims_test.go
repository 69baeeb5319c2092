package runner_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/volume"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const claimUID = "0b0e7c5e-1111-4222-8333-444455556666"

// withClaims is like withFixture, for a node with volumes. data is the directory of the claim of
// claimUser.
func withClaims(t *testing.T, f func(b *fixture, data string)) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.cfg.Volumes = &volume.Store{Dir: b.dir + "/volumes", Ledger: b.dir + "/ledger", Changed: func() {}}
		b.start()
		defer func() { b.stop() }()
		f(b, filepath.Join(b.cfg.Volumes.Dir, claimUID))
	})
}

// claimUser returns a pod with a claim of 64 KiB. It needs 10 s to stop.
func claimUser(uid string, epoch int64) runner.Assignment {
	p := pod(uid)
	p.Spec.Volumes = []spec.Volume{{Name: "v", Claim: &spec.ClaimVolume{ClaimName: "data"}}}
	p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: "/data"}}
	p.Spec.Containers[0].PreStop = &spec.Hook{Sleep: &spec.SleepAction{Duration: 10 * time.Second}}
	volumes := []spec.AssignedVolume{{Claim: "data", UID: claimUID, Create: true, StorageBytes: 64 << 10}}
	return runner.Assignment{Pod: p, Epoch: epoch, Class: spec.Stay, Volumes: volumes}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func TestAClaimsDataIsDeletedOnlyOnRequestAndAfterItsLastPod(t *testing.T) {
	wait := time.Hour
	if testing.Short() {
		wait = 2 * time.Minute
	}
	withClaims(t, func(b *fixture, data string) {
		b.fullSync(1, claimUser("a", 1))
		b.settle(time.Second)
		b.fullSync(2)
		b.settle(wait)
		if !exists(data) {
			b.t.Fatal("the data has left with the pod")
		}
		b.fullSync(3, claimUser("b", 2))
		b.settle(time.Second)
		b.r.Assign(runner.Assignments{Session: 4, Full: true, ReleasedVolumes: []string{claimUID}})
		b.settle(5 * time.Second)
		if !exists(data) {
			b.t.Fatal("the data is deleted while a pod is stopping")
		}
		b.settle(time.Minute)
		if exists(data) {
			b.t.Error("the data stays")
		}
	})
}

func TestAPodWaitsForAForgottenPodWithItsClaim(t *testing.T) {
	withClaims(t, func(b *fixture, _ string) {
		b.fullSync(1, claimUser("a", 1))
		b.settle(time.Second)
		b.fullSync(2, claimUser("b", 2))
		b.settle(5 * time.Second)
		if len(b.running()) != 1 {
			b.t.Fatalf("running: %v", b.running())
		}
		b.settle(10 * time.Second)
		if b.mustStatus("b", 2).Status.Phase != spec.PhaseRunning {
			b.t.Error("the second pod does not start")
		}
	})
}

func TestAClaimBeyondItsSizeCausesAWarningAndOneThatFillsTheDiskLosesOnlyItsPod(t *testing.T) {
	withClaims(t, func(b *fixture, data string) {
		d := b.useDisk(false)
		b.fullSync(1, claimUser("a", 1), fast(pod("b"), 1))
		b.settle(2 * time.Minute)
		if b.hasEvent("ClaimSizeExceeded") {
			b.t.Fatal("a warning for an empty claim")
		}
		d.set("other", 980)
		b.settle(time.Minute)
		if err := os.WriteFile(filepath.Join(data, "f"), make([]byte, 17<<20), 0o600); err != nil {
			b.t.Fatal(err)
		}
		d.set("claim", 17)
		b.settle(time.Minute)
		a, other := b.mustStatus("a", 1).Status, b.mustStatus("b", 1).Status
		if a.Reason != "Evicted" || other.Reason != "" || !exists(data+"/f") {
			b.t.Fatalf("reasons %q and %q; the data exists: %t", a.Reason, other.Reason, exists(data+"/f"))
		}
		d.set("other", 0)
		b.fullSync(2, claimUser("c", 2))
		b.settle(2 * time.Minute)
		if !b.hasEvent("exceeds its size of 64Ki") {
			b.t.Errorf("events: %v", b.recordedEvents())
		}
	})
}

func TestAPodWithASharedClaimHasStoppedOnlyWhenItsWritesAreFlushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, server := newFixture(t), make(chan struct{})
		b.flushShared = func() { <-server }
		b.start()
		defer func() { b.stop() }()
		a := runner.Assignment{Pod: pod("a"), Epoch: 1, Class: spec.Stay, Volumes: []spec.AssignedVolume{{UID: claimUID, SharedID: "x"}}}
		b.fullSync(1, a)
		b.settle(time.Second)
		a.Stop = true
		b.fullSync(2, a)
		mustBeStopped := func(want bool) {
			t.Helper()
			b.settle(10 * time.Minute)
			if all, _ := b.r.All(t.Context()); all[0].Stopped != want {
				t.Errorf("status %+v, want Stopped to be %t", all[0], want)
			}
		}
		mustBeStopped(false)
		b.stop()
		b.start()
		mustBeStopped(false)
		close(server)
		mustBeStopped(true)
	})
}

// Time is real here, because a goroutine in a system call stops the clock of a synctest bubble.
func TestASharedDirectoryThatHangsDelaysNeitherLocalClaimsNorTheExit(t *testing.T) {
	testenv.Slow(t, "is slow: simulates a hanging file server")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	await := func(what string, holds func() bool) {
		t.Helper()
		for end := time.Now().Add(30 * time.Second); !holds(); time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("timed out waiting for " + what)
			}
		}
	}
	b, dir := newFixture(t), t.TempDir()
	b.cfg.Volumes = &volume.Store{Dir: b.dir + "/volumes", Ledger: b.dir + "/ledger", Changed: func() {}}
	identified, stopChecks := context.WithCancel(t.Context())
	b.cfg.Shared = volume.NewShared(dir, dir+"/seen", stopChecks)
	must(b.cfg.Shared.Run(identified))
	idFile, data := dir+"/muster-id", filepath.Join(b.cfg.Volumes.Dir, claimUID)
	must(errors.Join(os.Remove(idFile), syscall.Mkfifo(idFile, 0o600), os.MkdirAll(data, 0o700)))
	b.start()
	defer b.stop()
	b.r.Assign(runner.Assignments{Session: 1, Full: true, ReleasedVolumes: []string{spec.ReleasedShared + claimUID}})
	await("a reader of the pipe", func() bool {
		pipe, err := os.OpenFile(idFile, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		if err == nil {
			t.Cleanup(func() { pipe.Close() })
		}
		return err == nil
	})
	b.r.Assign(runner.Assignments{Session: 1, ReleasedVolumes: []string{claimUID, spec.ReleasedShared + claimUID}})
	await("the deletion of the local claim", func() bool { return !exists(data) })
}

package containertest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
)

// This file contains the conformance tests for a pod's namespaces, volumes and limits. If the
// isolation level lacks a feature, the runtime must return ErrUnsupported.

func (s *suite) info(t *testing.T) container.Info {
	t.Helper()
	info, err := s.Info(s.ctx)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// ensure copies podCfg, lets f modify the copy, and creates a pod from the result.
func (s *suite) ensure(f func(*container.PodConfig)) error {
	cfg := podCfg
	f(&cfg)
	_, err := s.EnsurePod(s.ctx, cfg)
	return err
}

func (s *suite) mustEnsure(t *testing.T, f func(*container.PodConfig)) {
	t.Helper()
	if err := s.ensure(f); err != nil {
		t.Fatal(err)
	}
}

// runToExit runs a container and returns its exit code and output.
func (s *suite) runToExit(
	t *testing.T, pod container.PodRef, name string, argv []string, change func(*container.ContainerConfig),
) (int32, string) {
	t.Helper()
	cfg := config(name, 0, argv)
	if change != nil {
		change(&cfg)
	}
	c, err := s.StartContainer(s.ctx, pod, cfg)
	if err != nil {
		t.Fatalf("start %s: %v", name, err)
	}
	var b bytes.Buffer
	if err := s.Logs(s.ctx, c.ID, container.LogOptions{Tail: -1, Follow: true}, &b); err != nil {
		t.Fatal(err)
	}
	return s.waitForExit(t, c.ID).ExitCode, b.String()
}

func mounted(m container.Mount) func(*container.ContainerConfig) {
	m.Target = "/volume"
	return func(c *container.ContainerConfig) { c.Mounts = []container.Mount{m} }
}

func withVolume(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} }

func hostName(t *testing.T, s *suite) {
	if s.info(t).Isolation == "none" {
		return // without isolation, containers have the machine's hostname
	}
	s.pod(t)
	for _, name := range []string{"first", "second"} {
		if _, output := s.runToExit(t, ref, name, s.Hostname, nil); output != podCfg.Hostname+"\n" {
			t.Errorf("container %s has hostname %q, want %q", name, output, podCfg.Hostname)
		}
	}
}

func volumesAreShared(t *testing.T, s *suite) {
	if s.info(t).Isolation == "none" {
		return // the test VolumesAreMeasured covers this case
	}
	s.mustEnsure(t, withVolume)
	in := mounted(container.Mount{Volume: "v"})
	if code, _ := s.runToExit(t, ref, "writer", s.Write, in); code != 0 {
		t.Fatalf("the writer exited with %d", code)
	}
	if code, output := s.runToExit(t, ref, "reader", s.Read, in); code != 0 || output != "kept\n" {
		t.Errorf("another container of the pod reads %q and exits with %d", output, code)
	}
	other := container.PodRef{UID: "3b1c8f60-0000-4000-8000-0000000000e2", Epoch: 43}
	s.mustEnsure(t, func(c *container.PodConfig) {
		withVolume(c)
		c.PodRef = other
		c.Name = "other"
	})
	c, err := s.StartContainer(s.ctx, other, func() container.ContainerConfig {
		c := config("reader", 0, s.Read)
		in(&c)
		return c
	}())
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := s.Logs(s.ctx, c.ID, container.LogOptions{Tail: -1, Follow: true}, &b); err != nil || b.Len() > 0 {
		t.Errorf("another pod reads %q, %v", b.String(), err)
	}
	if err := errors.Join(s.RemovePod(s.ctx, other), s.RemovePod(s.ctx, ref)); err != nil {
		t.Fatal(err)
	}
	s.mustEnsure(t, withVolume)
	if code, output := s.runToExit(t, ref, "reader", s.Read, in); code == 0 {
		t.Errorf("a recreated pod reads %q", output)
	}
}

// stop stops the pod, and checks that the runtime then lists it as retained.
func (s *suite) stop(t *testing.T, pod container.PodRef) {
	t.Helper()
	if err := s.StopPod(s.ctx, pod); err != nil {
		t.Fatal(err)
	}
	if l, err := s.List(s.ctx); err != nil || len(l.Pods) != 0 || !slices.Contains(l.Retained, pod) {
		t.Fatalf("List: %+v, %v; want no sandbox, and %v retained", l, err, pod)
	}
}

func dataIsRetained(t *testing.T, s *suite) {
	isolation := s.info(t).Isolation
	if isolation == "none" {
		return
	}
	volumes := func(c *container.PodConfig) {
		c.Volumes = []container.PodVolume{{Name: "disk", GID: -1}, {Name: "memory", Memory: isolation == "full", GID: -1}}
	}
	mounts := []container.Mount{{Volume: "disk"}, {Volume: "disk", SubPath: "a/b"}, {Volume: "memory"}}
	s.mustEnsure(t, volumes)
	s.runToExit(t, ref, "talker", s.Lines, nil)
	talker := s.list(t).Containers[0].ID
	for _, m := range mounts {
		s.runToExit(t, ref, "writer", s.Write, mounted(m))
	}
	lastLog := func() (string, error) {
		var b bytes.Buffer
		err := s.Logs(s.ctx, talker, container.LogOptions{Tail: 1, Follow: true}, &b)
		return b.String(), err
	}
	for range 2 {
		s.stop(t, ref)
		if log, err := lastLog(); log != "three\n" {
			t.Errorf("without a sandbox, the last log is %q, %v", log, err)
		}
		s.mustEnsure(t, volumes)
		if log, err := lastLog(); log != "three\n" {
			t.Errorf("in a new sandbox, the last log is %q, %v", log, err)
		}
		if listed := s.list(t).Containers; len(listed) != 0 {
			t.Errorf("a new sandbox lists %+v", listed)
		}
		for _, m := range mounts {
			if _, output := s.runToExit(t, ref, "reader", s.Read, mounted(m)); output != "kept\n" {
				t.Errorf("%+v has %q", m, output)
			}
		}
	}
	s.stop(t, ref)
	if err := s.RemovePod(s.ctx, ref); err != nil {
		t.Fatal(err)
	}
	if _, err := lastLog(); !errors.Is(err, container.ErrNotFound) {
		t.Errorf("the log of a removed pod: %v", err)
	}
	if l, err := s.List(s.ctx); err != nil || len(l.Retained) != 0 {
		t.Errorf("List after RemovePod: %+v, %v", l, err)
	}
}

func dataIsInherited(t *testing.T, s *suite) {
	if s.info(t).Isolation == "none" {
		return
	}
	in := mounted(container.Mount{Volume: "v"})
	s.mustEnsure(t, withVolume)
	s.runToExit(t, ref, "writer", s.Write, in)
	s.stop(t, ref)
	for _, inherit := range []bool{false, true} {
		next := container.PodRef{UID: ref.UID, Epoch: ref.Epoch + 1}
		s.mustEnsure(t, func(c *container.PodConfig) {
			withVolume(c)
			c.PodRef, c.Inherit = next, inherit
		})
		if _, output := s.runToExit(t, next, "reader", s.Read, in); (output == "kept\n") != inherit {
			t.Errorf("with Inherit %v, the next epoch reads %q", inherit, output)
		}
		if err := s.RemovePod(s.ctx, next); err != nil {
			t.Fatal(err)
		}
	}
}

func readOnlyMounts(t *testing.T, s *suite) {
	if s.info(t).Isolation == "none" {
		return
	}
	s.mustEnsure(t, withVolume)
	if code, _ := s.runToExit(t, ref, "writer", s.Write, mounted(container.Mount{Volume: "v"})); code != 0 {
		t.Fatalf("the writer exited with %d", code)
	}
	only := mounted(container.Mount{Volume: "v", ReadOnly: true})
	if code, _ := s.runToExit(t, ref, "vandal", s.Write, only); code == 0 {
		t.Error("a read-only mount was written")
	}
	if code, output := s.runToExit(t, ref, "reader", s.Read, only); code != 0 || output != "kept\n" {
		t.Errorf("reads %q and exits with %d", output, code)
	}
}

func subPaths(t *testing.T, s *suite) {
	if s.info(t).Isolation == "none" {
		return
	}
	s.mustEnsure(t, withVolume)
	part := mounted(container.Mount{Volume: "v", SubPath: "a/b"})
	if code, _ := s.runToExit(t, ref, "writer", s.Write, part); code != 0 {
		t.Fatalf("the writer exited with %d", code)
	}
	if code, output := s.runToExit(t, ref, "reader", s.Read, part); code != 0 || output != "kept\n" {
		t.Errorf("reads %q and exits with %d", output, code)
	}
	if code, output := s.runToExit(t, ref, "whole", s.Read, mounted(container.Mount{Volume: "v"})); code == 0 {
		t.Errorf("the volume's root contains %q", output)
	}
}

func hostMounts(t *testing.T, s *suite) {
	if s.info(t).Isolation == "none" {
		return // bind mounts need a mount namespace
	}
	s.pod(t)
	dir := t.TempDir()
	// A container in a user namespace can write to dir only if dir is writable for all users.
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	if code, _ := s.runToExit(t, ref, "writer", s.Write, mounted(container.Mount{Source: dir})); code != 0 {
		t.Fatalf("the writer exited with %d", code)
	}
	if err := s.RemovePod(s.ctx, ref); err != nil {
		t.Fatal(err)
	}
	s.pod(t)
	if code, output := s.runToExit(t, ref, "reader", s.Read, mounted(container.Mount{Source: dir})); code != 0 || output != "kept\n" {
		t.Errorf("the recreated pod reads %q and exits with %d", output, code)
	}
}

func unknownVolume(t *testing.T, s *suite) {
	s.pod(t)
	c := config("main", 0, s.Forever)
	mounted(container.Mount{Volume: "other"})(&c)
	if _, err := s.StartContainer(s.ctx, ref, c); err == nil || !strings.Contains(err.Error(), "other") {
		t.Errorf("unknown volume: %v", err)
	}
	if got := s.list(t).Containers; len(got) != 0 {
		t.Errorf("%+v", got)
	}
}

func rootOnlyFeatures(t *testing.T, s *suite) {
	full := s.info(t).Isolation == "full"
	for what, change := range map[string]func(*container.PodConfig){
		"a shared PID namespace": func(c *container.PodConfig) { c.SharePID = true },
		"an IPC namespace":       func(c *container.PodConfig) { c.HostIPC = true },
		"volume v in memory":     func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", Memory: true, GID: -1}} },
	} {
		err := s.ensure(change)
		var want error
		if !full {
			want = container.ErrUnsupported
		}
		if !errors.Is(err, want) {
			t.Errorf("%s, with full isolation %v: %v", what, full, err)
		}
		if !full {
			if l, err := s.List(s.ctx); err != nil || len(l.Pods) != 0 {
				t.Errorf("%s was refused, and left %+v, %v", what, l.Pods, err)
			}
		} else if err := s.RemovePod(s.ctx, ref); err != nil {
			t.Fatal(err)
		}
	}
}

func sharedPIDs(t *testing.T, s *suite) {
	if s.info(t).Isolation != "full" {
		return // the test RootOnlyFeaturesAreUnsupportedOtherwise covers this case
	}
	sees := func(shared bool) int {
		s.mustEnsure(t, func(c *container.PodConfig) { c.SharePID = shared })
		s.run(t, "one", 0, s.Forever)
		s.run(t, "two", 0, s.Forever)
		_, output := s.runToExit(t, ref, "count", s.Processes, nil)
		n, err := strconv.Atoi(strings.TrimSpace(output))
		if err != nil {
			t.Fatalf("the container sees %q", output)
		}
		if err := s.RemovePod(s.ctx, ref); err != nil {
			t.Fatal(err)
		}
		return n
	}
	if alone, shared := sees(false), sees(true); alone < 1 || shared < alone+2 {
		t.Errorf("the container sees %d processes in a private PID namespace and %d in a shared one", alone, shared)
	}
}

func users(t *testing.T, s *suite) {
	if s.info(t).Isolation != "full" {
		return // only root can switch users
	}
	s.pod(t)
	_, output := s.runToExit(t, ref, "main", s.WhoAmI, func(c *container.ContainerConfig) { c.UID, c.GID = 1234, 1234 })
	if output != "1234\n" {
		t.Errorf("the container runs as user %q, want 1234", output)
	}
}

func memoryLimit(t *testing.T, s *suite) {
	if !s.info(t).Limits {
		return
	}
	s.pod(t)
	cfg := config("main", 0, s.Hog)
	cfg.Limits.MemoryBytes = 32 << 20
	c, err := s.StartContainer(s.ctx, ref, cfg)
	if err != nil {
		t.Fatal(err)
	}
	if end := s.waitForExit(t, c.ID); end.Reason != "OOMKilled" || end.ExitCode != 137 {
		t.Errorf("the container exited with %d, %s", end.ExitCode, end.Reason)
	}
}

// files checks that containers can read, but not modify, the files from WriteFiles.
func files(t *testing.T, s *suite) {
	info := s.info(t)
	if info.Isolation == "none" {
		return
	}
	for _, memory := range []bool{false, true} {
		if memory && info.Isolation != "full" {
			continue
		}
		s.mustEnsure(t, func(c *container.PodConfig) {
			c.Volumes = []container.PodVolume{{Name: "v", Files: true, Memory: memory, GID: -1}}
		})
		in := mounted(container.Mount{Volume: "v", ReadOnly: true})
		file := func(text string) container.File { return container.File{Path: "file", Data: []byte(text), Mode: 0o644} }
		if code, output := s.runToExit(t, ref, "early", s.Read, in); code == 0 {
			t.Errorf("before WriteFiles the container reads %q", output)
		}
		for i, text := range []string{"one", "two", "two"} {
			if err := s.WriteFiles(s.ctx, ref, "v", []container.File{file(text), {Path: "more/of/them", Mode: 0o400}}); err != nil {
				t.Fatal(err)
			}
			if code, output := s.runToExit(t, ref, fmt.Sprint("reader-", i), s.Read, in); code != 0 || strings.TrimSpace(output) != text {
				t.Errorf("memory %v: reads %q and exits with %d, want %q", memory, output, code, text)
			}
		}
		if code, _ := s.runToExit(t, ref, "vandal", s.Write, in); code == 0 {
			t.Error("a container can write the projected files")
		}
		if err := s.WriteFiles(s.ctx, ref, "v", []container.File{{Path: "other", Mode: 0o644}}); err != nil {
			t.Fatal(err)
		}
		if code, output := s.runToExit(t, ref, "late", s.Read, in); code == 0 {
			t.Errorf("a removed file is still readable: %q", output)
		}
		if err := s.RemovePod(s.ctx, ref); err != nil {
			t.Fatal(err)
		}
		if err := s.WriteFiles(s.ctx, ref, "v", nil); !errors.Is(err, container.ErrNotFound) {
			t.Errorf("WriteFiles after the pod's removal: %v", err)
		}
	}
	s.mustEnsure(t, withVolume)
	if err := s.WriteFiles(s.ctx, ref, "other", nil); !errors.Is(err, container.ErrNotFound) {
		t.Errorf("unknown volume: %v", err)
	}
	for _, path := range []string{"", "/etc/x", "../x", "a/../../x", "..data/x"} {
		if err := s.WriteFiles(s.ctx, ref, "v", []container.File{{Path: path}}); err == nil {
			t.Errorf("%q was accepted as a file path", path)
		}
	}
}

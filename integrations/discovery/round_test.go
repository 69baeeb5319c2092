package discovery

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/discovery/targetlist"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/model/kind"
)

// story runs rounds against checks in memory.
type story struct {
	*discovery
	t      *testing.T
	stored map[string]*musterv1.Check
	output bytes.Buffer
}

func newStory(t *testing.T) *story {
	s := &story{t: t, stored: map[string]*musterv1.Check{}}
	s.discovery = &discovery{Config: testConfig(&s.output), logged: map[note]time.Time{}}
	return s
}

// round returns the sorted methods of the round's writes, or "failed".
func (s *story) round() string {
	r := s.newRound()
	maps.Copy(r.stored, s.stored)
	if r.readSource(s.t.Context()) != nil {
		return "failed"
	}
	var methods []string
	for _, w := range r.plan() {
		methods = append(methods, string(w.method))
		s.stored[w.Name], _ = w.Object.(*musterv1.Check)
		if w.method == kind.Delete {
			delete(s.stored, w.Name)
		}
	}
	slices.Sort(methods)
	return strings.Join(methods, " ")
}

// read makes rounds over files with the given texts for a time, and at least one. The result of
// each must be want.
func (s *story) read(d time.Duration, want string, texts ...string) {
	s.t.Helper()
	var names []string
	for i, text := range texts {
		names = append(names, fmt.Sprint(i, ".yml"))
		os.WriteFile(names[i], []byte(text), 0o600)
	}
	s.source = func(_ context.Context, r *round) error {
		lists, err := targetlist.ReadFiles(names...)
		r.addSets(r.groupTargets(lists, "tcp", ""))
		return err
	}
	for start := time.Now(); time.Since(start) < max(d, 1); time.Sleep(s.Interval) {
		if got := s.round(); got != want {
			s.t.Fatalf("after %v with %.200q: got %q, want %q\n%s", time.Since(start), texts, got, want, &s.output)
		}
	}
}

func tell(t *testing.T, test func(*story)) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) { test(newStory(t)) })
}

const listA, listB = "- targets: [a:1]\n", "- {targets: [b:1], labels: {a: b}}\n"

func TestACheckGoesAfterAnUnbrokenAbsence(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create Create", listA+listB)
		s.read(0, "Update", listA)
		s.read(4*time.Minute, "", listA)
		s.read(0, "Update", listA+listB)
		s.read(0, "Update", listA)
		s.read(4*time.Minute, "", listA)
		s.read(time.Hour, "failed", "")
		s.read(0, "Update", listA)
		s.read(270*time.Second, "", listA)
		s.read(0, "Delete", listA)
	})
}

func TestEmptyAndHalfWrittenFilesRemoveNothing(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create Create", "- targets: [a:1, c:1]", listB)
		s.read(time.Hour, "", "[]")
		s.read(time.Hour, "", "[]", listB)
		s.read(time.Hour, "", "- targets:\n  - a:1\n  - c")
		s.read(time.Hour, "failed", listA, "- targets: [")
		if n := strings.Count(s.output.String(), "\n"); n != 3 {
			t.Errorf("got %d lines, want one for each problem:\n%s", n, &s.output)
		}
		s.AllowEmpty = true
		s.read(0, "Update Update", "[]")
		s.read(270*time.Second, "", "[]")
		s.read(0, "Delete Delete", "[]")
	})
}

func TestATargetLeavesItsCheckInTheSecondRound(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create", "- targets: [a:1, c:1]")
		s.read(0, "Update", listA)
		s.wantPaused("tcp://c:1")
		s.read(0, "Update", "- targets: [c:1, a:1]")
		s.wantPaused("")
		s.read(0, "Update", listA)
		s.wantTargets("tcp://a:1 tcp://c:1")
		s.read(0, "Update", listA)
		s.wantTargets("tcp://a:1")
		s.wantPaused("")
		s.read(time.Hour, "", listA)
	})
}

func TestASetWithOnlyInvalidTargetsKeepsItsCheck(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create Create", listA+listB)
		s.read(time.Hour, "", "- targets: [a]\n"+listB)
	})
}

func TestTargetsOfALargeSetStayInTheirChecks(t *testing.T) {
	tell(t, func(s *story) {
		var list strings.Builder
		for i := range 2500 {
			fmt.Fprintf(&list, "- targets: [h%d:1]\n", i)
		}
		s.read(0, "Create Create Create", list.String())
		s.read(0, "Update", list.String()+listA)
		s.read(0, "", list.String()+listA)
	})
}

func TestFailuresOfKubernetesKeepChecks(t *testing.T) {
	s := newStory(t)
	s.PruneAfter = 0
	read := func(want string, lists map[string]string) {
		t.Helper()
		client, err := kubeclient.New(apiServer(t, lists))
		s.source = (&kubernetes{client: client}).read
		if got := s.round(); err != nil || got != want {
			t.Fatalf("%v: got %q and %v, want %q", lists, got, err, want)
		}
	}
	const rules = "spec: {rules: [{host: a.test}]}"
	ingress, route := kubeItem("a", "", rules), kubeItem("r", "", "spec: {hostnames: [a.test], parentRefs: [{name: own}]}")
	read("Create Create", map[string]string{"ingresses": ingress, "httproutes": route, "gateways": gateways})
	read("failed", map[string]string{"ingresses": ingress})
	read("failed", map[string]string{"ingresses": "", "httproutes": route, "gateways": "403"})
	read("", map[string]string{"ingresses": "", "httproutes": ""})
	read("", map[string]string{"ingresses": kubeItem("a", "muster.dev/path: x", rules), "httproutes": route, "gateways": ""})
	read("Delete Delete", map[string]string{"ingresses": kubeItem("a", `muster.dev/probe: "false"`, rules), "httproutes": ""})
}

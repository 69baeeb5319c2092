package discovery

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func (s *story) compare(what string, got []string, want string) {
	s.t.Helper()
	slices.Sort(got)
	if strings.Join(got, " ") != want {
		s.t.Fatalf("got the %s %q, want %q\n%s", what, got, want, &s.output)
	}
}

func (s *story) wantTargets(want string) {
	s.t.Helper()
	var got []string
	for _, c := range s.stored {
		got = append(got, c.Spec.Targets...)
	}
	s.compare("targets", got, want)
}

// wantPaused compares the targets that an absence pauses now.
func (s *story) wantPaused(want string) {
	s.t.Helper()
	var got []string
	for _, c := range s.stored {
		if absence := check.ReadAbsence(c.Meta.Annotations, c.Spec.Targets); time.Now().Before(absence.Until) {
			got = append(got, absence.Targets...)
		}
	}
	s.compare("paused targets", got, want)
}

func TestAnAbsentTargetIsPausedUntilItIsRemoved(t *testing.T) {
	for _, interval := range []time.Duration{7 * time.Second, 30 * time.Second, time.Hour} {
		for _, gone := range []string{listB, "- targets: [b:1]\n"} {
			tell(t, func(s *story) {
				s.Interval = interval
				s.read(0, map[bool]string{true: "Create Create", false: "Create"}[gone == listB], listA+gone)
				s.read(0, "Update", listA)
				for writes := ""; writes == ""; time.Sleep(interval) {
					s.wantPaused("tcp://b:1")
					writes = s.round()
				}
				s.wantTargets("tcp://a:1")
				s.wantPaused("")
			})
		}
	}
}

func TestThePauseOfAnAbsentTargetEndsWithoutAGoodRound(t *testing.T) {
	const both = "- targets: [a:1, c:1]\n"
	for name, wait := range map[string]func(*story){
		"the process dies":       func(*story) { time.Sleep(330 * time.Second) },
		"the source fails":       func(s *story) { s.read(330*time.Second, "failed", "") },
		"the source is empty":    func(s *story) { s.read(330*time.Second, "", "[]") },
		"the file is unfinished": func(s *story) { s.read(330*time.Second, "", "- targets:\n  - a:1") },
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, func(s *story) {
				s.read(0, "Create Create", both+listB)
				s.read(0, "Update Update", listA)
				s.wantPaused("tcp://b:1 tcp://c:1")
				wait(s)
				s.wantPaused("")
				s.wantTargets("tcp://a:1 tcp://b:1 tcp://c:1")
			})
		})
	}
}

func TestARoundThatMayNotPruneEndsThePauseOfATargetThatIsBack(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create Create", "- targets: [a:1, c:1, d:1]\n"+listB)
		s.read(0, "Update Update", listA)
		s.read(0, "Update Update", "- targets: [c:1]\n"+listB, "[]")
		s.wantPaused("tcp://d:1")
	})
}

func TestAnAbsenceLeavesTheUsersPauseAlone(t *testing.T) {
	tell(t, func(s *story) {
		const until = "2100-01-01T00:00:00Z"
		s.read(0, "Create Create", listA+listB)
		for _, c := range s.stored {
			c.Meta.Annotations[spec.AnnotationPauseUntil] = until
		}
		for _, list := range []string{listA, listA + listB} {
			s.read(0, "Update", list)
			for name, c := range s.stored {
				if c.Meta.Annotations[spec.AnnotationPauseUntil] != until {
					t.Errorf("%s has %v", name, c.Meta.Annotations)
				}
			}
		}
		s.wantPaused("")
	})
}

func TestANewURLOfAListsHostReplacesTheOldOneInOneUpdate(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create", "- targets: [http://a/, http://b/, http://c/]")
		s.read(0, "Update", "- targets: [https://a/, http://b/health, http://d/]")
		s.wantTargets("http://b/health http://c/ http://d/ https://a/")
		s.wantPaused("http://c/")
		s.read(0, "Update", "- targets:\n  - http://b/health\n  - http://d/\n  - https://a/x")
		s.wantTargets("http://b/health http://c/ http://d/ https://a/ https://a/x")
	})
}

func TestAnObjectIsPausedFromItsDeletionUntilItReturns(t *testing.T) {
	s := newStory(t)
	const rules = "spec: {rules: [{host: a.test}]}"
	object := kubeItem("a", "", rules)
	for _, step := range []struct{ item, writes, paused string }{
		{object, "Create Create", ""},
		{changed(t, object, "name: a,", `name: a, deletionTimestamp: "2026-01-01T00:00:00Z",`), "Update", "http://a.test/"},
		{"", "", "http://a.test/"},
		{kubeItem("a", "muster.dev/path: invalid", rules), "Update", ""},
		{"", "Update", "http://a.test/"},
		{object, "Update", ""},
	} {
		ingresses := step.item + kubeItem("b", "", "spec: {rules: [{host: b.test}]}")
		client, err := kubeclient.New(apiServer(t, map[string]string{"ingresses": ingresses}))
		s.source = (&kubernetes{client: client}).read
		if got := s.round(); err != nil || got != step.writes {
			t.Fatalf("%+v: got %q and %v", step, got, err)
		}
		s.wantPaused(step.paused)
	}
}

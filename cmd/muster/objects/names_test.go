package objects

import (
	"testing"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

func TestTypesHaveKubectlsNames(t *testing.T) {
	for word, want := range map[string]*kind.Kind{
		"po": kind.Pod, "pod": kind.Pod, "pods": kind.Pod, "Pods": kind.Pod, "no": kind.Node, "nodes": kind.Node, "deploy": kind.Deployment,
		"deployment": kind.Deployment, "deployments.apps": kind.Deployment, "ev": kind.Event, "events": kind.Event, "member": kind.Member,
		"probes": kind.Probe, "failover": kind.Failover,
	} {
		if got, err := command.KindOf(word); got != want {
			t.Errorf("KindOf(%q) = %v, %v", word, got, err)
		}
	}
	got, err := command.ParseNames([]string{"po,deploy", "a", "b"})
	second, third := object.Name{Kind: kind.Pod, Name: "b"}, object.Name{Kind: kind.Deployment, Name: "a"}
	if err != nil || len(got) != 4 || got[1] != second || got[2] != third {
		t.Errorf("TYPE,TYPE NAME NAME: %v, %v", got, err)
	}
	got, err = command.ParseNames([]string{"po/a", "deploy/b"})
	if err != nil || len(got) != 2 || got[1] != (object.Name{Kind: kind.Deployment, Name: "b"}) {
		t.Errorf("TYPE/NAME TYPE/NAME: %v, %v", got, err)
	}
}

package agent

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func TestGivenNodeLabelsOverrideDefaults(t *testing.T) {
	got := nodeLabels("n1", map[string]string{"disk": "ssd", "kubernetes.io/hostname": "box"})
	want := map[string]string{"disk": "ssd", "kubernetes.io/hostname": "box", "kubernetes.io/os": "linux", "kubernetes.io/arch": arch}
	want["beta.kubernetes.io/os"], want["beta.kubernetes.io/arch"] = "linux", arch
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if got := nodeLabels("n1", nil)["kubernetes.io/hostname"]; got != "n1" {
		t.Errorf("host name %q", got)
	}
}

// With an invalid label, each update of the node fails. Without the label, an anti-affinity would
// not apply.
func TestNodesWithLongNamesHaveValidAndDifferentHostnameLabels(t *testing.T) {
	seen := map[string]bool{"": true}
	for racks := range 40 {
		for _, host := range []string{"a", "b"} {
			value := nodeLabels(strings.Repeat("rack.", racks)+host, nil)[spec.LabelHostname]
			if why := validation.CheckLabelValue(value); why != "" || seen[value] {
				t.Errorf("%q is repeated or invalid: %s", value, why)
			}
			seen[value] = true
		}
	}
}

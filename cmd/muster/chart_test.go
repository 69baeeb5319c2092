package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const chartDir = "../../deploy/helm/muster"

const (
	remoteValues = "remote.join={muster.example.test:7700},remote.name=home,remote.tokenSecretName=token"
	allValues    = "receivers.secretName=receivers,page.externalURL=https://example.test/,operator.roles={admin},image.pullSecrets={a}," +
		"externalEtcd.endpoints={https://etcd:2379},externalEtcd.caSecretName=ca,externalEtcd.certSecretName=cert,externalEtcd.user=u," +
		"externalEtcd.passwordSecretName=password,serviceMonitor.enabled=true,serviceMonitor.labels.a=b,prometheusRule.enabled=true," +
		"discovery.kinds={ingress,service},discovery.namespace=shop,discovery.selector=a,discovery.template.spec.periodSeconds=5," +
		"outpost.tolerations[0].key=a,outpost.nodeSelector.a=b,coordinator.podAnnotations.a=b,coordinator.affinity.nodeAffinity=null," +
		"coordinator.extraArgs={--repeat-interval=1h},outpost.extraVolumes[0].name=ca,outpost.extraVolumeMounts[0].name=ca"
)

func helm(t *testing.T, args ...string) (string, error) {
	t.Helper()
	testenv.Program(t, "helm")
	out, err := exec.CommandContext(t.Context(), "helm", args...).CombinedOutput()
	return string(out), err
}

// renderChart returns the text of each object by KIND/NAME. A second one with that name gets
// KIND/NAME/NAMESPACE.
func renderChart(t *testing.T, values string) map[string]string {
	t.Helper()
	out, err := helm(t, "template", "muster", chartDir, "--kube-version=1.34.0", "--set="+values)
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	objects := map[string]string{}
	for text := range strings.SplitSeq(out, "\n---\n") {
		var head struct {
			Kind     string
			Metadata struct{ Name, Namespace string }
		}
		if err := yaml.Unmarshal([]byte(text), &head); err != nil {
			t.Fatal(err)
		}
		name := head.Kind + "/" + head.Metadata.Name
		if objects[name] != "" {
			name += "/" + head.Metadata.Namespace
		}
		objects[name] = text
	}
	return objects
}

func decodeStrictly[T any](t *testing.T, text string) (object T) {
	t.Helper()
	if err := yaml.UnmarshalStrict([]byte(text), &object); err != nil {
		t.Fatalf("%v in:\n%s", err, text)
	}
	return object
}

func TestChartHasValidObjectsInEachMode(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	const least = "coordinator.replicas=1,page.enabled=false,discovery.enabled=false"
	for _, values := range []string{"image.tag=1", least, allValues, remoteValues} {
		if out, err := helm(t, "lint", "--strict", chartDir, "--set="+values); err != nil {
			t.Errorf("helm lint with %s: %s", values, out)
		}
		for name, text := range renderChart(t, values) {
			switch kind, _, _ := strings.Cut(name, "/"); kind {
			case "StatefulSet":
				checkChartPod(t, name, decodeStrictly[appsv1.StatefulSet](t, text).Spec.Template.Spec)
			case "DaemonSet":
				checkChartPod(t, name, decodeStrictly[appsv1.DaemonSet](t, text).Spec.Template.Spec)
			case "Deployment":
				checkChartPod(t, name, decodeStrictly[appsv1.Deployment](t, text).Spec.Template.Spec)
			case "Service":
				decodeStrictly[corev1.Service](t, text)
			case "PodDisruptionBudget":
				decodeStrictly[policyv1.PodDisruptionBudget](t, text)
			case "Secret":
				if secret := decodeStrictly[corev1.Secret](t, text); secret.Data != nil || secret.StringData != nil {
					t.Errorf("%s has data, so an upgrade would overwrite the operator's", name)
				}
			case "Role", "ClusterRole":
				for _, rule := range decodeStrictly[rbacv1.Role](t, text).Rules {
					if !slices.Equal(rule.Verbs, []string{"list"}) && len(rule.ResourceNames) == 0 {
						t.Errorf("%s allows more than lists and its own Secrets: %v", name, rule)
					}
				}
			}
		}
	}
}

// checkChartPod checks the rules of the pod security level "restricted", and that muster has the
// commands and flags.
func checkChartPod(t *testing.T, name string, pod corev1.PodSpec) {
	t.Helper()
	if s := pod.SecurityContext; !*s.RunAsNonRoot || s.SeccompProfile.Type != "RuntimeDefault" || *pod.EnableServiceLinks {
		t.Errorf("%s: got %v", name, s)
	}
	for _, c := range pod.Containers {
		s := c.SecurityContext
		dropsAll := fmt.Sprint(*s.Capabilities) == "{[] [ALL]}"
		if *s.AllowPrivilegeEscalation || !*s.ReadOnlyRootFilesystem || !dropsAll || c.Resources.Limits == nil {
			t.Errorf("%s: container %s has privileges, or no limit", name, c.Name)
		}
		cmd, flags, err := newRoot(cli.ProcessEnv()).Find(c.Args)
		if err == nil {
			err = cmd.ParseFlags(flags)
		}
		if err != nil {
			t.Errorf("%s: muster %s: %v", name, strings.Join(c.Args, " "), err)
		}
	}
}

func TestChartInstallsOnlyAnOutpostForARemoteCluster(t *testing.T) {
	t.Parallel()
	objects := renderChart(t, remoteValues+",serviceMonitor.enabled=true,prometheusRule.enabled=true")
	if len(objects) != 1 || !strings.Contains(objects["Deployment/muster-outpost"], "--node=home\n") {
		t.Errorf("got %v", objects)
	}
}

// Helm 4.2 reads a number in a file, and each one of "helm upgrade --reuse-values", as a float.
func TestChartKeepsTheDigitsOfANumericTag(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	for _, flag := range []string{"--set", "--set-string", "--set-json"} {
		if out, err := helm(t, "template", chartDir, flag, "image.tag=20260101"); err != nil || !strings.Contains(out, `"muster:20260101"`) {
			t.Errorf("%s: got %v, or another image", flag, err)
		}
	}
}

// Only a new container gets the current token. The kubelet delays a restart if the container has
// run for less than 10 minutes.
func TestChartRestartsAnOutpostThatStaysDisconnected(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	outposts := decodeStrictly[appsv1.DaemonSet](t, renderChart(t, "image.tag=1")["DaemonSet/muster-outpost"])
	probe := outposts.Spec.Template.Spec.Containers[0].LivenessProbe
	if probe.HTTPGet.Path != "/readyz" || probe.PeriodSeconds*(probe.FailureThreshold-1) <= 600 {
		t.Errorf("got %v", probe)
	}
}

func TestChartOpensOnlyTheHealthPaths(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	objects := renderChart(t, "serviceMonitor.enabled=true")
	for _, c := range []struct{ object, text string }{
		{"StatefulSet/muster", "--metrics-auth=except-health\n"},
		{"DaemonSet/muster-outpost", "--metrics-auth=except-health\n"},
		{"StatefulSet/muster", "--clients=prometheus=viewer\n"},
		{"Secret/muster-prometheus", "type: Opaque"},
		{"ServiceMonitor/muster", "keySecret: {name: muster-prometheus, key: tls.key}"},
	} {
		if !strings.Contains(objects[c.object], c.text) {
			t.Errorf("%s lacks %q", c.object, c.text)
		}
	}
}

func TestChartRefusesBadValues(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	for values, field := range map[string]string{
		"coordinator.replicas=2":                          "replicas",
		"coordinator.replicas=5":                          "replicas",
		"discovery.interval=0s":                           "interval",
		"discovery.namespace=a.b":                         "namespace",
		"replicas=3":                                      "replicas",
		"outpost.alow={10.0.0.0/8}":                       "alow",
		"discovery.kinds={pod}":                           "kinds",
		"remote.join={a:7700},remote.tokenSecretName=t":   "name",
		"remote.join={a:7700},remote.name=home":           "tokenSecretName",
		"remote.name=home":                                "name",
		"receivers.notify={ntfy://example.test/a}":        "notify",
		"coordinator.extraArgs={--webhook=http://a.test}": "receivers.secretName",
		"failover.mode=on":                                "mode",
		"failover.mode=traffic,coordinator.replicas=1":    "coordinator.replicas=3",
		"failover.mode=report," + remoteValues:            "remote.join",
	} {
		if out, err := helm(t, "template", chartDir, "--set="+values); err == nil || !strings.Contains(out, field) {
			t.Errorf("%s: got %v and %.300s, want an error that names %s", values, err, out, field)
		}
	}
}

func TestChartGivesEachFailoverModeOnlyItsRights(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	const reads = "[create] [events] in default; [get] [leases] in kube-node-lease; [list] [pods] in "
	const patches = reads + "; [patch] [nodes pods/status] in "
	for mode, want := range map[string]string{
		"off": "", "false": "", "report": reads, "traffic": patches,
		"replace": strings.Replace(patches, "[get]", "[delete] [pods] in ; [get]", 1),
	} {
		objects := renderChart(t, "coordinator.tolerations[0].key=a,failover.mode="+mode)
		var rights []string
		for name, text := range objects {
			if strings.Contains(name, "Role/") && strings.Contains(name, "-failover") {
				role := decodeStrictly[rbacv1.Role](t, text)
				for _, rule := range role.Rules {
					rights = append(rights, fmt.Sprint(rule.Verbs, rule.Resources, " in ", role.Namespace))
				}
			}
		}
		slices.Sort(rights)
		if got := strings.Join(rights, "; "); got != want {
			t.Errorf("%s: got the rights %q, want %q", mode, got, want)
		}
		_, hasPolicy := objects["ValidatingAdmissionPolicyBinding/default.muster-failover"]
		if hasPolicy != strings.Contains(want, "patch") {
			t.Errorf("%s: the policy exists: %t", mode, hasPolicy)
		}
		pod := decodeStrictly[appsv1.StatefulSet](t, objects["StatefulSet/muster"]).Spec.Template.Spec
		checkChartPod(t, mode, pod)
		if len(pod.Tolerations) != 2 || pod.Tolerations[0].Key != "a" || pod.Tolerations[1].Key != "muster.dev/lost" {
			t.Errorf("%s: the coordinators have the tolerations %v", mode, pod.Tolerations)
		}
		if hasFlag := strings.Contains(objects["StatefulSet/muster"], "--failover="+mode); hasFlag != (want != "") {
			t.Errorf("%s: the operator has the flag: %t", mode, hasFlag)
		}
	}
}

func TestChartRefusesWritesWithoutAnAdmissionPolicy(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	// The second one is a cluster that lists its kinds, and has turned that API off.
	for _, cluster := range []string{"--kube-version=1.29.0", "--api-versions=v1/Pod"} {
		for mode, isRefused := range map[string]bool{"report": false, "traffic": true, "replace": true} {
			out, err := helm(t, "template", chartDir, cluster, "--set=failover.mode="+mode)
			if (err != nil) != isRefused || strings.Contains(out, "ValidatingAdmissionPolicy") != isRefused {
				t.Errorf("%s with %s: got %v and %.300s", mode, cluster, err, out)
			}
		}
	}
}

func TestChartHasTheRulesForPrometheus(t *testing.T) {
	testenv.Slow(t, "runs helm")
	t.Parallel()
	type groups struct {
		Groups []struct{ Rules []map[string]any }
	}
	var got struct{ Spec groups }
	var want groups
	text, _ := os.ReadFile("../../deploy/prometheus/muster-alerts.yml")
	_ = yaml.Unmarshal(text, &want)
	_ = yaml.Unmarshal([]byte(renderChart(t, "prometheusRule.enabled=true,prometheusRule.exclude={none}")["PrometheusRule/muster"]), &got)
	if len(want.Groups) == 0 || fmt.Sprint(got.Spec) != fmt.Sprint(want) {
		t.Error(`the chart has other rules than deploy/prometheus: run "make gen"`)
	}
}

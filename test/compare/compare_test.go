package compare

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/test/bench/simhost"
)

// kind is one entry of differences.yaml.
type kind struct {
	Subject, Kubelet, Muster, Why string
	Except                        string
	Lines                         []string
}

func readKinds(t *testing.T) (kinds []kind) {
	must(t, yaml.UnmarshalStrict([]byte(readFile(t, "differences.yaml")), &kinds))
	return kinds
}

func TestPodsBehaveAsUnderTheKubelet(t *testing.T) {
	tools := os.Getenv("MUSTER_KUBELET")
	if tools == "" {
		t.Skip("run this through make soak SUITE=kubelet or make ci STAGE=kubelet")
	}
	if err := simhost.CheckSupport(); err != nil && tools == "recorded" && os.Geteuid() != 0 {
		t.Skip(err)
	} else {
		must(t, err)
	}
	raiseFileLimit(t)
	all, images := generate(t), pushImages(t)
	selected := regexp.MustCompile(os.Getenv("MUSTER_PODS"))
	pods := slices.DeleteFunc(slices.Clone(all), func(p pod) bool { return !selected.MatchString(p.name) })
	if tools != "recorded" {
		before := machineState(t)
		if before["/proc/sys/kernel/panic"] == "" {
			t.Fatal("the machine's sysctls can't be read")
		}
		t.Cleanup(func() {
			for _, line := range changes(before, machineState(t)) {
				t.Errorf("the machine has changed: %s", line)
			}
		})
		t.Run("kubelet", func(t *testing.T) { checkRecording(t, tools, images, all, pods) })
	}
	want, got := decode(readFile(t, recording)), runOnMuster(t, images, pods)
	dropWhatThisMachineChanges(t, want, got)
	unlisted, unused := match(readKinds(t), differences(want, got))
	if len(unlisted) > 0 {
		t.Errorf("differences.yaml lacks these differences (kubelet => muster):\n%s", summary(unlisted))
	}
	if len(pods) == len(all) && len(unused) > 0 {
		t.Errorf("these lines of differences.yaml match nothing:\n%s", strings.Join(unused, "\n"))
	}
	t.Logf("compared %d pods", len(pods))
}

// dropWhatThisMachineChanges removes the facts that can't be as recorded on this machine.
func dropWhatThisMachineChanges(t *testing.T, want, got reports) {
	drop := func(key string) {
		for _, name := range keys(want, got) {
			delete(want[name], key)
			delete(got[name], key)
		}
	}
	if !hasCgroupsV1() {
		drop("cgroup v1 cpu.shares")
		delete(got, "child-out-of-memory/status") // version 2 kills the whole container
	}
	if score := readFile(t, "/proc/self/oom_score_adj"); score[0] > '0' { // the agent may be unable to go below it
		drop("oom_score_adj")
	}
}

func hasCgroupsV1() bool {
	_, err := os.Stat("/sys/fs/cgroup/memory")
	return err == nil
}

// checkRecording runs some of all pods under the kubelet, and checks or updates their recorded
// reports.
func checkRecording(t *testing.T, tools string, images http.Handler, all, pods []pod) {
	recorded := decode(readFile(t, recording))
	got := runPods(t, startKubelet(newHost(t, images), tools, readFeatures(t).Objects), pods)
	if os.Getenv("UPDATE_GOLDEN") == "" {
		if lines := differences(recorded, got); len(lines) > 0 {
			t.Errorf("the recording is out of date (recorded => now):\n%s", summary(lines))
		}
		return
	}
	for _, p := range pods {
		got[p.name+"/status"][checksumKey] = p.checksum()
	}
	maps.DeleteFunc(recorded, func(name string, _ report) bool { return got[podOf(name)+"/status"] != nil })
	maps.Copy(recorded, got)
	must(t, os.WriteFile(recording, []byte(recorded.encode(all)), 0o644))
}

// runOnMuster runs the pods on a default node. A pod that asks for more rights then runs on a node
// with the setting that the scheduler names, and its status has that setting under the key "needs".
func runOnMuster(t *testing.T, images http.Handler, pods []pod) reports {
	all, needs := reports{}, map[string]string{}
	for _, flags := range [][]string{nil, {"--host-path-allow", nodeDir + "/paths"}, {"--allow-privileged-pods"}} {
		flag := cmp.Or(append(flags, "")...)
		t.Run("muster"+flag, func(t *testing.T) {
			mine := slices.DeleteFunc(slices.Clone(pods), func(p pod) bool { return needs[p.name] != flag })
			if len(mine) == 0 {
				return
			}
			maps.Copy(all, runPods(t, startMuster(newHost(t, images), readFeatures(t).Objects, flags...), mine))
			for _, p := range mine {
				needs[p.name] = cmp.Or(all[p.name+"/status"]["needs"], flag)
			}
		})
	}
	for name, flag := range needs {
		if flag != "" {
			all[name+"/status"]["needs"] = flag
		}
	}
	return all
}

// differences returns a line "REPORT KEY: WANT => GOT" for each difference in the pods that got
// has. "none" stands for a missing value. A refused pod and a missing report have only one line.
func differences(want, got reports) (lines []string) {
	for _, name := range keys(want, got) {
		a, b := want[name], got[name]
		status := podOf(name) + "/status"
		switch refusals := [2]string{want[status]["refused"], got[status]["refused"]}; {
		case got[status] == nil, refusals[0] != refusals[1] && name != status:
			continue
		case refusals[0] != refusals[1]:
			a, b = report{"refused": cmp.Or(refusals[0], "false")}, report{"refused": cmp.Or(refusals[1], "false")}
		case a == nil || b == nil:
			a, b = report{"reported": fmt.Sprint(a != nil)}, report{"reported": fmt.Sprint(b != nil)}
		}
		for _, key := range keys(a, b) {
			if x, y := a.value(key), b.value(key); x != y && key != checksumKey {
				lines = append(lines, fmt.Sprintf("%s %s: %s => %s", name, key, x, y))
			}
		}
	}
	return lines
}

func (r report) value(key string) string {
	if value, ok := r[key]; ok {
		return value
	}
	return "none"
}

// keys returns the sorted keys of two maps.
func keys[M ~map[string]V, V any](a, b M) []string {
	all := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(all)
	return slices.Compact(all)
}

// match returns the lines that no kind lists, and the patterns that match no line.
func match(kinds []kind, lines []string) (unlisted, unused []string) {
	whole := func(pattern string) *regexp.Regexp { return regexp.MustCompile("^(" + pattern + ")$") }
	listed, grouped := map[string]bool{}, groupByFact(lines)
	for _, k := range kinds {
		for _, pattern := range k.Lines {
			first, second, _ := strings.Cut(pattern, " ")
			namePattern := whole(first)
			factPattern := whole(second)
			except := whole(k.Except)
			used := false
			for fact, names := range grouped {
				if !factPattern.MatchString(fact) {
					continue
				}
				for _, name := range names {
					if namePattern.MatchString(name) && !except.MatchString(name) {
						used, listed[name+" "+fact] = true, true
					}
				}
			}
			if !used {
				unused = append(unused, pattern)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return listed[line] }), unused
}

// groupByFact maps each "KEY: WANT => GOT" to the names of the reports that have it.
func groupByFact(lines []string) map[string][]string {
	grouped := map[string][]string{}
	for _, line := range lines {
		name, fact, _ := strings.Cut(line, " ")
		grouped[fact] = append(grouped[fact], name)
	}
	return grouped
}

// summary shows each difference once, with the simplest pods that have it.
func summary(lines []string) string {
	var b strings.Builder
	grouped := groupByFact(lines)
	for _, fact := range keys(grouped, nil) {
		names := grouped[fact]
		slices.SortStableFunc(names, func(a, b string) int { return len(a) - len(b) })
		fmt.Fprintf(&b, "%s    (%d: %s)\n", fact, len(names), strings.Join(names[:min(len(names), 3)], " "))
	}
	return b.String()
}

// machineState returns the machine's writable sysctls, and the cgroups in which the test could
// leave something behind.
func machineState(t *testing.T) report {
	state := report{}
	changesByItself := regexp.MustCompile(`/(ns_last_pid|perf_event_max_sample_rate|tainted|stat_refresh)$|^/proc/sys/net/.*/(conf|neigh)/`)
	must(t, filepath.Walk("/proc/sys", func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode()&0o600 == 0o600 && !info.IsDir() && !changesByItself.MatchString(path) {
			value, _ := os.ReadFile(path)
			state[path] = string(value)
		}
		return nil
	}))
	ours := fmt.Sprintf("muster-host-%d-", os.Getpid())
	for _, group := range proc.Cgroups() {
		root := filepath.Join("/sys/fs/cgroup", cmp.Or(strings.TrimPrefix(group.Controllers, "name="), "unified"))
		for _, dir := range []string{root, filepath.Join(root, group.Path)} {
			entries, _ := os.ReadDir(dir)
			for _, e := range entries {
				path := filepath.Join(dir, e.Name())
				// Other tests may run at the same time. The names of their cgroups begin with
				// "muster".
				if e.IsDir() && (!strings.HasPrefix(e.Name(), "muster") || strings.HasPrefix(e.Name(), ours)) {
					state[path] = "exists"
				} else if cgroupSetting.MatchString(e.Name()) {
					value, _ := os.ReadFile(path)
					state[path] = string(value)
				}
			}
		}
	}
	return state
}

var cgroupSetting = regexp.MustCompile(`limit_in_bytes$|\.(max|shares|cfs_quota_us|cpus|mems|subtree_control|swappiness)$`)

func TestOnlyListedDifferencesPass(t *testing.T) {
	want := reports{"a/status": {"phase": "Failed"}, "a/main": {"umask": "0022", "user": "0"}, "b/status": {}, "b/main": {}, "c/status": {}}
	got := reports{"a/status": {"phase": "Failed"}, "a/main": {"umask": "0077", "new": "1"}, "b/status": {"refused": "true"}}
	kinds := []kind{{Lines: []string{`.*/main umask: 0022 => 0077`, `b/main user: .*`, `.* new`, `.* refused: .*`}, Except: "b/status"}}
	unlisted, unused := match(kinds, differences(want, got))
	if want := []string{"a/main new: none => 1", "a/main user: 0 => none", "b/status refused: false => true"}; !slices.Equal(unlisted, want) {
		t.Errorf("unlisted: %q, want %q", unlisted, want)
	}
	if want := kinds[0].Lines[1:]; !slices.Equal(unused, want) {
		t.Errorf("unused: %q, want %q", unused, want)
	}
}

func TestDocsListAtMost25Differences(t *testing.T) {
	const page, mark = "../../docs/reference/kubelet.md", "<!-- What follows is generated: UPDATE_GOLDEN=1 go test ./test/compare -->\n"
	kinds := readKinds(t)
	if len(kinds) > 25 {
		t.Errorf("%d kinds of difference, want at most 25", len(kinds))
	}
	table := "\n| subject | kubelet with containerd | muster | why |\n|---|---|---|---|\n"
	for _, k := range kinds {
		if k.Subject == "" || k.Kubelet == "" || k.Muster == "" || k.Why == "" || len(k.Lines) == 0 {
			t.Errorf("differences.yaml: the entry %q is incomplete", k.Subject)
		}
		table += "| " + strings.Join([]string{k.Subject, k.Kubelet, k.Muster, k.Why}, " | ") + " |\n"
	}
	head, old, _ := strings.Cut(readFile(t, page), mark)
	if os.Getenv("UPDATE_GOLDEN") != "" {
		must(t, os.WriteFile(page, []byte(head+mark+table), 0o644))
	} else if old != table {
		t.Errorf("%s is stale: UPDATE_GOLDEN=1 go test ./test/compare", page)
	}
}

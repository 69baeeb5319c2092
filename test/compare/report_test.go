package compare

import (
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// report has the facts from one status or one log.
type report map[string]string

// reports has the keys POD/status, POD/CONTAINER and, for a probe or a hook, POD/CONTAINER/NAME.
type reports map[string]report

func (r report) String() string {
	var b strings.Builder
	for _, key := range slices.Sorted(maps.Keys(r)) {
		b.WriteString(strings.TrimSpace(key+": "+r[key]) + "\n")
	}
	return b.String()
}

func podOf(reportName string) string {
	name, _, _ := strings.Cut(reportName, "/")
	return name
}

// addLog adds a container's log. The line "[NAME]" begins another report, and the line "[]" ends
// it.
func (all reports) addLog(name, log string) {
	all[name] = report{}
	current := all[name]
	for line := range strings.Lines(log) {
		line = strings.TrimSuffix(line, "\n")
		line, hasCR := strings.CutSuffix(line, "\r")
		if hasCR {
			all[name]["lines end with CR"] = "true"
		}
		if line == "[]" {
			current = all[name]
		} else if strings.HasPrefix(line, "[") && strings.HasSuffix(line, "]") {
			current = report{}
			all[name+"/"+line[1:len(line)-1]] = current
		} else if key, value, _ := strings.Cut(strings.Replace(line, ":\t", ": ", 1), ": "); current[key] != "" {
			current[key] += " | " + value
		} else {
			current[key] = value
		}
	}
}

var (
	// cannotStart matches the status of a container that will wait for ever.
	cannotStart = regexp.MustCompile(`state.reason: (CreateContainer\w*Error|ErrImage\w+|InvalidImageName)`)
	// agentSetting matches the flag that muster's scheduler asks for.
	agentSetting = regexp.MustCompile(`--allow-privileged-pods|--host-path-allow`)
)

func finished(phase any) bool { return phase == "Succeeded" || phase == "Failed" }

// statusReport flattens the status of a pod. It leaves out the wording of errors, and the values of
// times and IDs.
func statusReport(pod any) report {
	r := report{}
	var add func(key string, v any)
	add = func(key string, v any) {
		o, isObject := v.(object)
		switch field := key[strings.LastIndexAny(key, " .")+1:]; {
		case field == "lastState" && finished(at(pod, "status", "phase")): // the kubelet soon removes it
		case field == "state" || field == "lastState":
			for state, details := range o {
				r[key] = state
				for name, value := range details.(object) {
					if name != "message" || state == "terminated" && at(details, "reason") != "StartError" {
						add(key+"."+name, value)
					}
				}
			}
		case v == nil || v == "" || isObject && len(o) == 0:
		case slices.Contains(strings.Fields("startTime startedAt finishedAt containerID imageID resources allocatedResources"), field),
			field == "volumeMounts", field == "user":
			r[key] = "set"
		case v == "ImagePullBackOff": // alternates with the error
			r[key] = "ErrImagePull"
		default:
			r[key] = strings.Trim(string(toJSON(v)), `"`)
		}
	}
	for field, value := range at(pod, "status").(object) {
		switch field {
		case "message", "muster":
		case "conditions":
			for _, c := range value.([]any) {
				reason, _ := at(c, "reason").(string)
				if at(c, "type") == "ProbeErrored" && at(c, "status") == "False" { // a container has exited during a probe
					continue
				}
				if reason == "PodSandboxNotReady" { // newer than the reference
					reason = ""
				}
				r[fmt.Sprint("condition ", at(c, "type"))] = strings.TrimSpace(fmt.Sprint(at(c, "status"), " ", reason))
				if flag := agentSetting.FindString(fmt.Sprint(at(c, "message"))); flag != "" && reason == "Unschedulable" {
					return report{"needs": flag}
				}
			}
		case "initContainerStatuses", "containerStatuses":
			for _, c := range value.([]any) {
				for name, v := range c.(object) {
					if name != "name" {
						add(fmt.Sprint(at(c, "name"), " ", name), v)
					}
				}
			}
		default:
			add(field, value)
		}
	}
	return r
}

// ownLimits returns the resource limits of this process, which the servers inherit.
var ownLimits = sync.OnceValue(func() report {
	text, _ := os.ReadFile("/proc/self/limits")
	limits := report{}
	for _, m := range regexp.MustCompile(`Max (.*?)  +(\w+) +(\w+)`).FindAllStringSubmatch(string(text), -1) {
		limits["limit "+m[1]] = m[2] + " " + m[3]
	}
	return limits
})

// varying matches text that depends on the run or on a version. The first group stays.
var varying = regexp.MustCompile(`(config.seen=\\")[^\\]+|(kube-(?:probe|lifecycle)/|grpc-go/)[\w.]+`)

// normalize replaces the values that depend on the pod's name, on the run or on the machine.
func normalize(r report, p pod, stored, allocatable any) report {
	names := []string{"pod-" + p.name, "POD", at(stored, "metadata", "uid").(string), "UID"}
	if ip, _ := at(stored, "status", "podIP").(string); ip != "" && ip != nodeIP {
		names = append(names, ip, "POD_IP")
	}
	replacer, normal := strings.NewReplacer(names...), report{}
	for key, value := range r {
		switch {
		case strings.HasPrefix(key, "limit ") && value == ownLimits()[key]:
			value = "the node's"
		case key == "env NODE_CPU" && value == wholeNumber(at(allocatable, "cpu")),
			key == "env NODE_MEMORY" && value == wholeNumber(at(allocatable, "memory")):
			value = "the node's"
		case key == "SigIgn": // a child of make inherits glibc's own signals, from 32, as ignored
			mask, _ := strconv.ParseUint(value, 16, 64)
			value = fmt.Sprintf("%016x", mask&(1<<31-1))
		case strings.HasPrefix(key, "env MUSTER_"):
			value = "set"
		}
		normal[printable(replacer.Replace(key))] = printable(varying.ReplaceAllString(replacer.Replace(value), "$1${2}X"))
	}
	return normal
}

// wholeNumber returns a quantity such as "64Mi" as the reporter prints it from a variable.
func wholeNumber(quantity any) string {
	digits := strings.TrimRight(quantity.(string), "KMGTim")
	n, _ := strconv.ParseFloat(digits, 64)
	units := map[string]float64{"m": 1e-3, "": 1, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40}
	return fmt.Sprintf(`"%.0f"`, math.Ceil(n*units[quantity.(string)[len(digits):]]))
}

// printable returns text that fits into a short line.
func printable(text string) string {
	if len(text) > 400 {
		return fmt.Sprintf("%d bytes with the checksum %08x", len(text), crc32.ChecksumIEEE([]byte(text)))
	}
	if !strconv.CanBackquote(text) || text != strings.TrimSpace(text) {
		return strconv.Quote(text)
	}
	return text
}

// changes returns the lines that turn one report into another.
func changes(from, to report) (lines []string) {
	for key, value := range to {
		if old, ok := from[key]; !ok || old != value {
			lines = append(lines, strings.TrimSpace("+ "+key+": "+value))
		}
	}
	for key := range from {
		if _, ok := to[key]; !ok {
			lines = append(lines, "- "+key)
		}
	}
	return lines
}

const recordingHeader = `# The reports of a real kubelet. Generated: UPDATE_GOLDEN=1 make soak SUITE=kubelet
# "= REPORT BASE" begins a report as a copy of an earlier one. "+" sets a key, and "-" removes one.
`

// encode writes each report as its changes from the most similar earlier report.
func (all reports) encode(pods []pod) string {
	var b strings.Builder
	b.WriteString(recordingHeader)
	var written []string
	names := slices.Sorted(maps.Keys(all))
	for _, p := range pods {
		for _, name := range names {
			if podOf(name) != p.name {
				continue
			}
			base, lines := "nothing", changes(nil, all[name])
			for _, earlier := range written {
				if other := changes(all[earlier], all[name]); len(other) < len(lines) {
					base, lines = earlier, other
				}
			}
			slices.Sort(lines)
			fmt.Fprintln(&b, strings.Join(append([]string{"= " + name + " " + base}, lines...), "\n"))
			if len(lines) > 1 {
				written = append(written, name)
			}
		}
	}
	return b.String()
}

func decode(text string) reports {
	all := reports{}
	var current report
	for line := range strings.SplitSeq(text, "\n") {
		switch sign, rest, _ := strings.Cut(line, " "); sign {
		case "=":
			name, base, _ := strings.Cut(rest, " ")
			current = report{}
			maps.Copy(current, all[base])
			all[name] = current
		case "+":
			key, value, _ := strings.Cut(rest+" ", ": ")
			current[key] = strings.TrimSuffix(value, " ")
		case "-":
			delete(current, rest)
		}
	}
	return all
}

const (
	recording = "testdata/kubelet.txt"
	// checksumKey is the key of the manifest's checksum in a recorded status.
	checksumKey = "checksum of the manifest"
)

func TestRecordingIsOfTheCurrentPods(t *testing.T) {
	recorded := decode(readFile(t, recording))
	for _, p := range generate(t) {
		if recorded[p.name+"/status"][checksumKey] != p.checksum() {
			t.Errorf("%s is new or has changed: run UPDATE_GOLDEN=1 make soak SUITE=kubelet", p.name)
		}
	}
}

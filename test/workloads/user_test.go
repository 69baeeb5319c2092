package workloads

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// user reads a message, and runs the command that it names. An unknown command, or one that muster
// would refuse, violates rule 4.
type user struct {
	*world
	rolledBack bool
}

var (
	quotedCommand = regexp.MustCompile(`"muster (apply|\w+ [^"]+)"`) // a bare "muster why" is only a hint
	renameAdvice  = regexp.MustCompile(`node (\S+) has data .* rename volumes/(\S+) to volumes/(\S+)`)
	namedJob      = regexp.MustCompile(`waits for job ([\w-]+)`)
)

// follow acts on a message. It returns the message that has led to an action, which can be the
// answer of a further "muster why".
func (u *user) follow(advice string) string {
	u.note("the user reads: %s", advice)
	if match := renameAdvice.FindStringSubmatch(advice); match != nil {
		u.renameDirectory(u.node(match[1]).machine, match[2], match[3])
		return advice
	}
	var commands []string
	for _, match := range quotedCommand.FindAllStringSubmatch(advice, -1) {
		commands = append(commands, match[1])
	}
	undoes := func(command string) bool { return strings.HasPrefix(command, "rollout undo ") }
	faulty := u.app().Template().Spec.Containers[0].Command[0] != works
	if faulty && !u.rolledBack && slices.ContainsFunc(commands, undoes) {
		u.undo()
		return "rollout undo"
	}
	commands = slices.DeleteFunc(commands, undoes)
	u.require(adviceTaken, len(commands) > 0, "no command is in: %s", advice)
	for _, command := range commands {
		command, namespaced := strings.CutSuffix(command, " -n "+namespace)
		words := strings.Fields(strings.Replace(command, "/", " ", 1))
		if words[0] == "why" {
			return u.investigate(named(u.pods, words[2]))
		}
		needsNamespace := words[0] != "apply" && words[0] != "uncordon" && words[1] != "node"
		u.require(adviceTaken, namespaced || !needsNamespace, "%q lacks the namespace", command)
		u.require(adviceTaken, u.run(words, advice), "%q does not work", command)
	}
	return advice
}

// investigate asks about a pod. If its own program is at fault, the user repairs that.
func (u *user) investigate(p *pod) string {
	if p.runs() && u.program(p) == neverReady {
		u.repaired = true
		return "the readiness probe fails"
	}
	return u.follow(u.leader.whyPod(p))
}

// run reports whether the command works.
func (u *user) run(words []string, advice string) bool {
	is := func(prefix string) bool { return strings.HasPrefix(strings.Join(words, " "), prefix) }
	switch {
	case is("apply"):
		return u.editManifest(advice)
	case is("rollout resume"):
		u.set("Paused", false)
	case is("uncordon"):
		u.node(words[1]).cordoned = false
	case is("create job"):
		u.runManually()
	case is("move") && slices.Contains(words, "--accept-risk"):
		return u.acceptRisk(named(u.pods, words[1]))
	case is("delete pod "):
		return u.deletePods(words[2:])
	case is("delete job"):
		u.deleteWorkload(words[2])
	case is("delete pvc"):
		c := named(u.claims, words[2])
		c.PersistentVolumeClaim = new(*c.PersistentVolumeClaim)
		c.DeleteTime = u.now
	case is("delete node"):
		n := u.node(words[2])
		u.nodes = without(u.nodes, n)
		return !n.on
	default:
		return false
	}
	return true
}

// editManifest changes the field that the advice names, and reports whether there is one.
func (u *user) editManifest(advice string) bool {
	name := appName
	if match := namedJob.FindStringSubmatch(advice); match != nil {
		name = match[1]
	}
	o := u.workload(name).WithStatus(nil)
	switch {
	case strings.Contains(advice, "spec.suspend"):
		field(o, "Spec.Suspend").SetBool(false)
	case strings.Contains(advice, "spec.parallelism"):
		o.(*spec.Job).Spec.Parallelism = new(int32(1))
	case strings.Contains(advice, "rollingUpdate.partition"):
		o.(*spec.StatefulSet).Spec.UpdateStrategy.Partition = 0
	case strings.Contains(advice, "persistentvolumeclaim"):
		u.applyClaim()
	default:
		return false
	}
	o.ObjectMeta().Generation++
	u.update(o)
	return true
}

func (u *user) undo() {
	u.rolledBack = true
	u.require(adviceTaken, len(u.revisions) > 1, "there is no revision to go back to")
	newestFirst := func(a, b *spec.ControllerRevision) int { return cmp.Compare(b.Revision, a.Revision) }
	if history := slices.SortedFunc(slices.Values(u.revisions), newestFirst); len(history) > 1 {
		u.set("Template", history[1].Template)
	}
}

func (u *user) acceptRisk(p *pod) bool {
	p.riskAccepted = true
	return p.machine == nil || !p.record().Pinned() || p.record().RunsOnce()
}

func (u *user) deletePods(args []string) bool {
	pods := filter(u.pods, func(p *pod) bool { return slices.Contains(args, p.Name) })
	for _, p := range pods {
		u.userDeletesPod(p)
		if slices.Contains(args, "--allow-second-copy") && u.onLostNode(p) {
			u.pods = without(u.pods, p)
		}
	}
	return len(pods) > 0
}

// renameDirectory gives the data of a forgotten claim to a new one. The user must start the machine
// for that.
func (u *user) renameDirectory(m *machine, from, to string) {
	u.switchOn(m)
	if name, exists := m.volumes[from]; exists {
		m.volumes[to] = name
		delete(m.volumes, from)
	}
	u.connect(m)
}

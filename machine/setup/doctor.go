package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	node "github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/sys/localaddr"
)

const (
	// checkTimeout limits the duration of each check of "muster doctor".
	checkTimeout = 20 * time.Second
	// maxClockSkew is the largest accepted difference from the coordinator's clock. Certificates
	// fail only at a difference of about an hour, but a much smaller one already makes the times in
	// logs and events misleading.
	maxClockSkew = 5 * time.Minute
	// minKernel is the oldest Linux that can run images, as MAJOR*1000+MINOR.
	minKernel = 5_012
)

// Doctor checks the machine, prints each problem with its remedy, and reports whether no check has
// failed. With verbose, it also prints the checks that pass. It returns an error if cfg or the
// settings of a server are invalid.
func Doctor(ctx context.Context, cfg Config, verbose bool) (fit bool, err error) {
	m := &machine{Config: cfg}
	if err := m.load(); err != nil {
		return false, err
	}
	m.tokenOptional = m.Token == "" && m.TokenFile == ""
	if err := m.loadToken(); err != nil {
		return false, err
	}
	m.Outpost = m.Outpost || m.joinedAsOutpost()
	m.assumeRole()
	if m.runsPods() && os.Geteuid() != 0 {
		m.NoPods = true
		fmt.Fprintln(m.Stdout, "Checks need no root, but pods with limits do. To check this machine for pods too, run this command as root.")
	}
	machineIsFit := m.report(ctx, m.Stdout, verbose)
	networkIsFit := m.reportNetwork(ctx, m.Stdout, verbose)
	return machineIsFit && networkIsFit, nil
}

// assumeRole decides which servers "muster doctor" checks if --join is not given. On a machine that
// has joined, these are the servers that it already has. On a new machine, they are the servers
// that "muster init" would start.
func (m *machine) assumeRole() {
	switch {
	case m.joins():
	case m.joined(agent):
		m.loadKnown()
		m.Coordinator = m.Coordinator || m.joined(coordinator)
	default:
		m.Coordinator, m.NoAgent = !m.Outpost, m.joined(coordinator)
	}
}

// loadKnown sets m.known from the files of the machine's servers.
func (m *machine) loadKnown() {
	// The agent writes the file "coordinators" only after it has learned more addresses of
	// coordinators. So the file may be missing, and the error is ignored.
	learned, _ := os.ReadFile(m.dataFile(agent, "coordinators"))
	m.known = strings.Fields(string(learned))
	if own, err := clientconfig.Load(m.dataFile(coordinator, "client.yaml")); err == nil && len(own.Contexts) > 0 {
		m.known = slices.Concat(m.known, own.Contexts[0].Coordinators, []string{own.Contexts[0].Server})
	}
	given := strings.TrimSuffix(strings.TrimPrefix(m.settings[agent]["join"], "["), "]")
	m.known = unique(append(m.known, strings.Split(given, ",")...))
}

// coordinators returns the addresses of the cluster's coordinators, those from the command line
// first.
func (m *machine) coordinators() []string { return unique(slices.Concat(m.Join, m.known)) }

// unique returns the addresses without empty and repeated ones.
func unique(addresses []string) (all []string) {
	for _, address := range addresses {
		if address != "" && !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	return all
}

// check is one test of the machine.
type check struct {
	name    string
	applies bool
	run     func(context.Context) *problem
}

// result runs the check. It returns nil if the check passes or does not apply.
func (c check) result(ctx context.Context) *problem {
	if !c.applies {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return c.run(ctx)
}

// problem is what a check has found. The remedy is empty if the cause includes it.
type problem struct {
	cause, remedy string
	// warning is true if the command succeeds despite the problem.
	warning bool
	// permanent is true if no change of the network can solve the problem.
	permanent bool
}

func fails(remedy, format string, args ...any) *problem {
	return &problem{cause: fmt.Sprintf(format, args...), remedy: remedy}
}

func warns(remedy, format string, args ...any) *problem {
	return &problem{cause: fmt.Sprintf(format, args...), remedy: remedy, warning: true}
}

func (p *problem) print(out io.Writer, check string) {
	level := "FAILED"
	if p.warning {
		level = "WARNING"
	}
	fmt.Fprintf(out, "%s %s: %s\n", level, check, p.cause)
	if p.remedy != "" {
		fmt.Fprintf(out, "  remedy: %s\n", p.remedy)
	}
}

func (m *machine) runsPods() bool {
	return !m.Outpost && !m.NoAgent && !m.NoPods && m.settings[agent]["no-pods"] != "true"
}

// report runs the checks that apply to the machine's servers, prints the failed ones, and reports
// whether all have passed.
//
// If m.podsOptional is set, a check that only pods need may fail. report then prints a warning and
// sets m.NoPods, and the check does not count as failed.
func (m *machine) report(ctx context.Context, out io.Writer, verbose bool) bool {
	// The first podChecks entries of the list below are needed only for pods.
	const podChecks = 4
	pods := m.runsPods()
	ok := true
	for i, c := range []check{
		{"kernel", pods, checkKernel},
		{"cgroups", pods, checkCgroups},
		{"user namespaces", pods && m.settings[agent]["allow-privileged-pods"] != "true", checkUserNamespaces},
		{"images", pods && slices.Contains([]string{"", "run"}, m.settings[agent]["images"]), m.checkImages},
		{"ports", !m.Outpost, m.checkPorts},
		{"firewall", !m.Outpost, m.checkFirewall},
		{"coordinator", len(m.coordinators()) > 0, func(ctx context.Context) *problem { return m.findCoordinator(ctx, m.coordinators()) }},
		{"address", !m.Outpost, m.checkAddress},
		{"clock", true, func(context.Context) *problem { return checkClock(time.Now(), m.contact.time) }},
	} {
		// The check of images works only if all earlier checks have passed.
		earlierFailed := !ok || m.NoPods
		cannotRun := c.name == "images" && earlierFailed
		if !c.applies || cannotRun {
			continue
		}
		p := c.result(ctx)
		switch {
		case p != nil && i < podChecks && m.podsOptional:
			m.NoPods = true
			fmt.Fprintf(out, "WARNING %s: %s\n  remedy for pods: %s\n", c.name, p.cause, p.remedy)
		case p != nil:
			ok = ok && p.warning
			p.print(out, c.name)
			if i < podChecks {
				fmt.Fprintln(out, "  Only pods need this. If you want only checks, pass --no-pods.")
			}
		case verbose:
			fmt.Fprintln(out, "ok", c.name)
		}
	}
	return ok
}

// isFirst reports whether the machine neither has a cluster nor joins one.
func (m *machine) isFirst() bool { return !m.joins() && !m.joined(agent) && !m.joined(coordinator) }

// reportNetwork is like report, for the checks that depend on the cluster.
func (m *machine) reportNetwork(ctx context.Context, out io.Writer, verbose bool) bool {
	checks := []check{{"distance", !m.Outpost && !m.isFirst(), m.checkDistance}}
	cluster := m.plannedNetwork()
	isGuess := !m.isFirst()
	if m.joined(agent) && !m.Outpost && os.Geteuid() == 0 {
		report, err := m.askLeader(ctx)
		m.disconnect()
		cluster = orOldNetwork(report, err)
		isGuess = false
		// A stopped or starting agent has no results, and that is no problem of the machine.
		isKnown := report.GetTested() || len(report.GetFailures()) > 0
		hasResult := m.runningHost(agent) != "" && isKnown
		checks = append(checks, check{"paths", hasResult || err != nil, func(context.Context) *problem { return m.checkPaths(report, err) }})
	}
	ok := true
	for _, c := range append(checks, m.networkChecks(ctx, cluster)...) {
		p := c.result(ctx)
		if p == nil {
			if verbose && c.applies {
				fmt.Fprintln(out, "ok", c.name)
			}
			continue
		}
		if isGuess && !p.warning {
			p.warning = true
			p.cause += " (unless the cluster has other settings, which only a node can read)"
		}
		ok = ok && p.warning
		p.print(out, c.name)
	}
	return ok
}

func checkKernel(context.Context) *problem {
	var name unix.Utsname
	_ = unix.Uname(&name) // never fails
	release := unix.ByteSliceToString(name.Release[:])
	var major, minor int
	if n, _ := fmt.Sscanf(release, "%d.%d", &major, &minor); n == 2 && major*1000+minor < minKernel {
		return fails("install Linux 5.19 or later", "Linux %s is too old to run images", release)
	}
	return nil
}

func checkCgroups(context.Context) *problem {
	const remedy = "mount cgroup v2 at /sys/fs/cgroup, writable, and remove cgroup_disable= from the kernel's command line"
	// This directory does not have to exist. Its path is only used to derive the name of the
	// cgroup.
	groups, err := cgroup.New(cgroup.Config{DataDir: fmt.Sprint("/doctor-", os.Getpid())})
	if err != nil {
		return fails(remedy, "%v", err)
	}
	defer groups.Close()
	for _, controller := range []string{cgroup.Memory, cgroup.CPU, cgroup.PIDs} {
		if err := groups.Available(controller); err != nil {
			return fails(remedy, "pods would run without limits: %v", err)
		}
	}
	return nil
}

func checkUserNamespaces(ctx context.Context) *problem {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "--help")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER}
	if err := cmd.Start(); err != nil {
		return fails(`run "sysctl user.max_user_namespaces=65536", and add that to /etc/sysctl.d; in a container, allow nested namespaces`,
			"the kernel refuses to create one: %v", errors.Unwrap(err))
	}
	// The test only needs to know that the process could start.
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	return nil
}

// checkImages mounts an image as the agent would, on the file system of its data directory.
func (m *machine) checkImages(ctx context.Context) *problem {
	parent := m.settings[agent]["data-dir"]
	for {
		if exists(parent) {
			break
		}
		parent = filepath.Dir(parent)
	}
	if err := node.TryImages(ctx, parent, m.settings[agent]["allow-privileged-pods"] == "true"); err != nil {
		return fails("fix that, or set another data-dir in "+configFile(agent), "in %s: %v", parent, err)
	}
	return nil
}

// listener is an address on which one of the machine's servers listens.
type listener struct{ server, setting, address string }

func (m *machine) listeners() (all []listener) {
	add := func(server string, settings ...string) {
		for _, s := range settings {
			all = append(all, listener{server, s, m.settings[server][s]})
		}
	}
	if m.Coordinator {
		add(coordinator, "listen", "http-listen", "gossip-listen")
	}
	if !m.NoAgent {
		add(agent, "gossip-listen", "http-listen", "guard-listen")
	}
	return all
}

func (l listener) port() int {
	_, port, _ := net.SplitHostPort(l.address)
	// An invalid address gives port 0 here. checkPorts reports that problem to the user.
	n, _ := strconv.Atoi(port)
	return n
}

func (m *machine) checkPorts(ctx context.Context) *problem {
	// A port that is in use is no problem if a running server of muster uses it. If the list of
	// muster's ports can't be read, the check reports those ports as taken too.
	used, _ := localaddr.Listening()
	for _, l := range m.listeners() {
		if slices.Contains(used.Muster, int32(l.port())) {
			continue
		}
		var socket io.Closer
		socket, err := net.Listen("tcp", l.address)
		if err == nil && l.setting == "gossip-listen" {
			socket.Close()
			socket, err = net.ListenPacket("udp", l.address)
		}
		if err == nil {
			socket.Close()
			continue
		}
		// The guard is a helper process that keeps running when the agent stops. Only a running
		// agent adds the guard's port to the list of muster's ports. So a port that is in use is
		// also no problem if a guard answers there.
		if l.setting != "guard-listen" || membership.QueryGuard(ctx, l.address, 0).State != membership.GuardAnswered {
			return fails(fmt.Sprintf(`stop the program that "ss -tulnp sport = %d" shows, or change %s in %s`,
				l.port(), l.setting, configFile(l.server)), "%v", err)
		}
	}
	return nil
}

// checkClock compares the local time with the coordinator's time, which is zero if it is unknown.
// It also fails if the local time is more than a day before the modification time of this program's
// file.
func checkClock(now, remote time.Time) *problem {
	const remedy = `run an NTP client on every machine, for example with "timedatectl set-ntp true"`
	if skew := now.Sub(remote).Round(time.Second); !remote.IsZero() && skew.Abs() > maxClockSkew {
		return fails(remedy, "it differs from the coordinator's by %v", skew)
	}
	if program, err := os.Stat("/proc/self/exe"); err == nil && program.ModTime().Sub(now) > 24*time.Hour {
		return fails(remedy, "it shows %s, but this program was built on %s", now.Format(time.DateOnly), program.ModTime().Format(time.DateOnly))
	}
	return nil
}

func (m *machine) checkFirewall(ctx context.Context) *problem {
	var ports []port
	for _, l := range m.listeners() {
		// The HTTPS port may stay blocked, because metrics are optional.
		if l.setting != "http-listen" && l.port() != 0 {
			ports = append(ports, port{"tcp", l.port()})
		}
		if l.setting == "gossip-listen" && l.port() != 0 {
			ports = append(ports, port{"udp", l.port()})
		}
	}
	return m.checkRules(ctx, ports)
}

// checkRules fails if the machine's firewall blocks one of the ports, or the forwarding for pods.
func (m *machine) checkRules(ctx context.Context, ports []port) *problem {
	if m.firewall == nil {
		m.firewall = map[string]string{}
	}
	for _, list := range [][]string{{"nft", "list", "ruleset"}, {"iptables-nft-save", "-t", "filter"}, {"iptables-legacy-save"}} {
		name := list[0]
		if _, isListed := m.firewall[name]; !isListed {
			// If the program is not installed, the machine has no rules of this kind. The output is
			// then empty.
			program, _ := exec.LookPath(name)
			rules, _ := exec.CommandContext(ctx, cmp.Or(program, "/usr/sbin/"+name), list[1:]...).Output()
			m.firewall[name] = string(rules)
		}
		if cause := blockedBy(m.firewall[name], ports); cause != "" {
			return fails("open the ports to the other machines, also the tunnel's 7708/udp, and allow forwarding for the pod network: "+
				`docs/reference/operations.md has the commands under "Firewalls"`, "%q shows that %s", strings.Join(list, " "), cause)
		}
	}
	return nil
}

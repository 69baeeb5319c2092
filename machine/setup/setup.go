// Package setup prepares the machine on which it runs. [Doctor] checks it, for "muster doctor".
// [Run] starts muster's systemd units, for "muster init" and "muster join". [Reset] stops them.
//
// The commands never change /etc/muster/SERVER.yaml, which belongs to the package and the
// administrator. They write to the directory SERVER.yaml.d next to it.
//
// Tools such as Ansible repeat a command. A run that finds its servers joined, enabled and running
// changes nothing. It compares only the settings that its command line names. The addresses and
// the token only identify the cluster, because both change during a machine's life.
//
// A user who only monitors external services needs no cgroups. So if a new machine lacks only what
// pods need, "muster init" and "muster join" continue, and give its agent the setting no-pods. The
// agent then reports a pod limit of 0. A machine that has already joined may have pods, so the
// commands fail there unless they get --no-pods. "muster doctor" as root still fails, because
// scripts use it to ask whether pods can run. Three alternatives to the setting no-pods were
// rejected:
//   - Making the machine an outpost. An outpost needs another token, refuses private
//     addresses as targets, and must join again to become a node.
//   - Running pods without limits. One pod could stop the machine, and the checks with it.
//   - A taint. "muster join" has no right to set one, and a pod that tolerates all taints would
//     still be placed.
package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	control "github.com/musterhq/muster/coordinator"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/smallfile"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// The servers that have a systemd unit and a config file.
const agent, coordinator, page = "agent", "coordinator", "ui"

// pollInterval is the pause between two looks at a starting server.
const pollInterval = 250 * time.Millisecond

// maxTokenFile limits the size of --token-file, in bytes. A token has about 130.
const maxTokenFile = 4096

func unit(server string) string { return "muster-" + server + ".service" }

// configDir is the directory of the config files that the systemd units pass to the servers.
const configDir = "/etc/muster"

func configFile(server string) string { return filepath.Join(configDir, server+".yaml") }

// Config describes what this machine should run. Errors name each setting by its flag.
type Config struct {
	// Join has HOST:PORT of coordinators. It is empty for the first machine.
	Join []string
	// Token is the join token, and TokenFile is a file that has it. They exclude each other. Only a
	// server that has yet to join needs one.
	Token, TokenFile string
	// Set has further settings, as SERVER.NAME=VALUE. VALUE is an argument of the server's flag
	// NAME.
	Set []string
	// Reconfigure lets [Run] change the settings of servers that have joined.
	Reconfigure bool
	// Coordinator and Outpost exclude each other. NoAgent requires Coordinator.
	Coordinator, Outpost, NoAgent bool
	// NoPods is the agent's setting no-pods.
	NoPods bool
	// Node is the name of the node. The default is the agent's setting, or else the host name.
	Node string
	// Advertise is the address at which other machines reach this one. By default, it comes from
	// the routes.
	Advertise string
	// SkipDoctor lets [Run] continue without the checks of [Doctor].
	SkipDoctor bool
	// Timeout limits the wait for a coordinator, and the start of each server.
	Timeout time.Duration
	// ClientConfig is the path of the user's default client config, or "". If the file is missing,
	// it becomes a link to the admin's.
	ClientConfig string
	// Settings is required.
	Settings Settings
	// Stdout gets the results, and Stderr the warnings.
	Stdout, Stderr io.Writer
}

// machine has the config, and what the setup has found out.
type machine struct {
	Config
	// contact is the result of findCoordinator, or zero.
	contact contact
	// tokenOptional is true if the setup continues without a valid token.
	tokenOptional bool
	// established is the result of establishedServers before any change.
	established []string
	// behindNAT is the agent's setting behind-nat.
	behindNAT bool
	// podsOptional is true if the setup may continue on a machine that can't run pods. The method
	// report then sets NoPods instead of failing.
	podsOptional bool
	// known has the addresses of the coordinators that this machine knows from an earlier
	// join. "muster doctor" tests them if --join is not given.
	known []string
	// settings has the settings of each server, by the names of their flags. After plan, it
	// includes those of the command line.
	settings map[string]map[string]string
	// kept has each server's settings from earlier runs, and given those from the command line.
	kept, given map[string]values
	// changes has the names of the given settings that differ from each server's current ones.
	changes map[string][]string
	// overridden has the given settings that would have no effect, as SERVER.NAME.
	overridden []string
	// leader is the connection of askLeader, or nil.
	leader locator.Conn
	// firewall caches the rules that checkRules has listed, by the name of the program.
	firewall map[string]string
}

func (c Config) checkFlags() error {
	switch {
	case c.Outpost && c.Coordinator:
		return validation.BadSettingf("--outpost and --coordinator exclude each other")
	case c.NoAgent && !c.Coordinator:
		return validation.BadSettingf("--no-agent requires --coordinator")
	}
	return nil
}

// joins reports whether the command names a cluster.
func (c Config) joins() bool { return len(c.Join) > 0 }

// servers returns the members of the cluster that the command starts, in that order.
func (c Config) servers() (names []string) {
	if c.Coordinator {
		names = append(names, coordinator)
	}
	if !c.NoAgent {
		names = append(names, agent)
	}
	return names
}

// load validates the config, and reads the settings of the servers. A missing file gives the
// defaults.
func (m *machine) load() error {
	if err := m.checkFlags(); err != nil {
		return err
	}
	if m.Token != "" && m.TokenFile != "" {
		return validation.BadSettingf("--token and --token-file exclude each other")
	}
	m.settings = map[string]map[string]string{}
	m.kept = map[string]values{}
	for _, server := range []string{agent, coordinator} {
		if err := m.loadSettings(server); err != nil {
			return err
		}
	}
	_ = m.loadSettings(page) // the cluster works without its page, and plan reports the error for --set
	return nil
}

func (m *machine) joinedAsOutpost() bool {
	return m.joined(agent) && m.settings[agent]["outpost"] == "true"
}

// loadToken sets m.Token to a well-formed token. If the token is optional, it may be "" instead.
func (m *machine) loadToken() (err error) {
	m.Token, err = m.readToken()
	if m.tokenOptional {
		return nil
	}
	return validation.BadSetting(err)
}

func (c Config) readToken() (string, error) {
	flag, token := "--token", c.Token
	switch {
	case token != "":
	case c.TokenFile == "":
		return "", errors.New(`--token is required, or --token-file: "muster token create" prints a token`)
	case containsToken(c.TokenFile):
		return "", errors.New("--token-file: want the path of a file: pass the token itself with --token")
	default:
		text, err := smallfile.Read(c.TokenFile, maxTokenFile)
		if err != nil {
			return "", fmt.Errorf("--token-file: %w", err)
		}
		flag, token = "--token-file", string(text)
	}
	if _, err := identity.ParseToken(token); err != nil {
		return "", fmt.Errorf("%s: %w", flag, err)
	}
	return strings.TrimSpace(token), nil
}

// containsToken reports whether an argument seems to have a token, which no error may repeat.
func containsToken(argument string) bool {
	return strings.Contains(argument, "muster:v1:") || strings.HasPrefix(argument, identity.APITokenPrefix)
}

func (m *machine) dataFile(server, name string) string {
	return filepath.Join(m.settings[server]["data-dir"], name)
}

// joined reports whether a server on this machine has been part of a cluster.
func (m *machine) joined(server string) bool {
	if server == coordinator {
		return control.HasCluster(m.settings[coordinator]["data-dir"])
	}
	return exists(m.dataFile(agent, "identity.pem"))
}

// refuseSecondCluster fails if "muster init" would create a new cluster on a machine that is
// already a node of another cluster.
func (m *machine) refuseSecondCluster() error {
	if m.joins() || !m.joined(agent) || m.joined(coordinator) {
		return nil
	}
	return fmt.Errorf(`this machine is a node of a cluster already: to add a coordinator to that cluster, use "muster join --coordinator"; `+
		`to restore the cluster, run "muster snapshot restore" first; to leave it, run "muster reset", and %s`,
		datadir.MoveAway(m.settings[agent]["data-dir"]))
}

// Run checks the machine and starts its servers, unless an earlier run has done that. It needs root
// and systemd. An invalid cfg gives a [validation.SettingError].
func Run(ctx context.Context, cfg Config) error {
	m := &machine{Config: cfg}
	if err := m.prepare(ctx); err != nil {
		return err
	}
	done, err := m.isDone(ctx)
	if err != nil {
		return err
	}
	if err := m.refuseNoAgent(ctx); err != nil {
		return err
	}
	m.printKeptRoles(cfg)
	if done {
		fmt.Fprintln(m.Stdout, "nothing was changed: this machine has already joined the cluster with these settings")
		return nil
	}
	if !m.SkipDoctor {
		if err := m.checkFitness(ctx); err != nil {
			return err
		}
	}
	return m.setUp(ctx)
}

// prepare finds out what the command asks for, and fails if the machine's past forbids that.
func (m *machine) prepare(ctx context.Context) error {
	for _, address := range m.Join {
		if p := checkHostPort(address); p != nil {
			return validation.BadSettingf("%s: %s", p.cause, p.remedy)
		}
	}
	if err := m.load(); err != nil {
		return err
	}
	m.established = m.establishedServers(ctx) // plan may change the data directories
	if err := m.plan(); err != nil {
		return err
	}
	m.Outpost = m.Outpost || m.joinedAsOutpost()
	if err := m.refuseChanges(); err != nil {
		return err
	}
	// Only the first server uses the token, because a coordinator creates another for its agent.
	m.tokenOptional = !m.joins() || m.joined(m.servers()[0])
	if err := m.loadToken(); err != nil {
		return err
	}
	if err := needSystemd(ctx); err != nil {
		return err
	}
	// If Hostname fails, host is empty. CheckNodeName below rejects an empty node name.
	host, _ := os.Hostname()
	joinedAs := m.joinedName()
	m.Node = cmp.Or(m.Node, m.settings[agent]["node"], joinedAs, strings.ToLower(host))
	if why := validation.CheckNodeName(m.Node); why != "" && !m.NoAgent {
		return validation.BadSettingf("--node %q: %s", m.Node, why)
	}
	if joinedAs != "" && joinedAs != m.Node && !m.NoAgent {
		return fmt.Errorf(`this machine has joined as node %s: pass --node %[1]s, or delete that node, run "muster reset", and %s`,
			joinedAs, datadir.MoveAway(m.settings[agent]["data-dir"]))
	}
	return cmp.Or(m.refuseSecondCluster(), m.refuseCoordinatorOnOutpost())
}

var errUnfit = errors.New("nothing was changed: fix these problems, or pass --skip-doctor")

// checkFitness waits for a coordinator, runs the checks of the doctor, and prints their problems.
func (m *machine) checkFitness(ctx context.Context) error {
	if m.joins() {
		if p := m.awaitCoordinator(ctx); p != nil {
			p.print(m.Stderr, "coordinator")
			if p.permanent {
				return errors.New("nothing was changed: fix this problem first")
			}
			return errUnfit
		}
	}
	// A node that has joined before may have pods, so it must not be switched to no-pods
	// automatically.
	m.podsOptional = !m.joined(agent) && m.given[agent]["no-pods"] == nil
	fit := m.report(ctx, m.Stderr, false)
	if m.isFirst() {
		fit = m.reportNetwork(ctx, m.Stderr, false) && fit
	}
	if !fit {
		return errUnfit
	}
	return nil
}

// setUp starts the servers, and tests their network.
func (m *machine) setUp(ctx context.Context) error {
	isFirst := m.isFirst()
	wasUnfinished := exists(unfinishedFile)
	if err := errors.Join(os.MkdirAll(configDir, 0o755), atomicfile.WriteDurable(unfinishedFile, nil, 0o644)); err != nil {
		return err
	}
	if err := m.startServers(ctx); err != nil {
		isAsBefore := slices.Equal(m.established, m.establishedServers(context.WithoutCancel(ctx)))
		if isAsBefore && !wasUnfinished {
			err = errors.Join(err, os.Remove(unfinishedFile))
		}
		if m.behindNAT && !m.joined(agent) && !m.joined(coordinator) {
			err = errors.Join(err, localaddr.SetHairpin(netip.Addr{}))
		}
		return err
	}
	if ip, _ := netip.ParseAddr(m.runningHost(m.mainServer())); ip.IsLoopback() && !m.Outpost {
		p := warns("repeat this command with --reconfigure, --advertise and an IPv4 address, because the pod network does not work with IPv6",
			"other machines can't reach %s, and pods get no network of their own", ip)
		p.print(m.Stderr, "address")
	}
	if isFirst && m.runsPods() {
		m.reportFirstNetwork(ctx)
	}
	if !isFirst && !m.Outpost {
		if err := m.reportJoinedNetwork(ctx); err != nil {
			return err
		}
	}
	if !m.joins() {
		fmt.Fprint(m.Stdout, `To add two coordinators with agents, or another node, run the output of these commands on those machines:
  muster token create --role coordinator --uses 2 --print-join-command
  muster token create --print-join-command
To get alerts, set notify and heartbeat in /etc/muster/coordinator.yaml.d/alerts.yaml (see docs/guides/alerts.md), and run:
  systemctl restart muster-coordinator
  muster notify test
`)
	}
	return errors.Join(os.Remove(unfinishedFile), atomicfile.SyncParent(unfinishedFile))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func needSystemd(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errors.New("this command needs root: run it with sudo")
	}
	if err := systemctl(ctx, "show-environment"); err != nil {
		return fmt.Errorf(`this command needs systemd: without it, run "muster coordinator" and "muster agent" yourself: %w`, err)
	}
	if systemctl(ctx, "cat", unit(agent), unit(coordinator)) != nil {
		return errors.New("muster's systemd units are missing: install its package, or follow docs/tutorials/set-up-a-cluster.md")
	}
	return nil
}

func systemctl(ctx context.Context, args ...string) error {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("systemctl %s: %s", strings.Join(args, " "), cmp.Or(strings.TrimSpace(string(out)), err.Error()))
	}
	return nil
}

// startServers starts the machine's servers, and prints their addresses.
func (m *machine) startServers(ctx context.Context) (err error) {
	keep := m.Coordinator && m.keepsCoordinator(ctx)
	if changes := m.changes[coordinator]; keep && len(changes) > 0 {
		return fmt.Errorf(`nothing was changed: the coordinator must restart for %s, and the cluster may need its vote: `+
			`see "Coordinators" and "Address changes" in docs/reference/operations.md`, strings.Join(changes, ", "))
	}
	// An interrupted run may have left its token.
	for _, server := range m.servers() {
		if err := atomicfile.Remove(dropIn(server, tokenFile)); err != nil {
			return err
		}
	}
	if err := m.prepareNAT(ctx); err != nil {
		return err
	}
	if err := m.prepareDirectories(); err != nil {
		return err
	}
	undoPage := func() error { return nil }
	if len(m.given[page]) > 0 {
		if undoPage, err = m.writeSettings(page, nil); err != nil {
			return err
		}
	}
	if m.Coordinator {
		if err := m.startCoordinator(ctx, keep); err != nil {
			return errors.Join(err, undoPage())
		}
	}
	if m.NoAgent {
		return nil
	}
	return m.startAgent(ctx)
}

// startCoordinator enables the coordinator, and starts it unless keep is true.
func (m *machine) startCoordinator(ctx context.Context, keep bool) (err error) {
	isNew := !m.joined(coordinator)
	if keep {
		fmt.Fprintln(m.Stdout, "the coordinator was already running, and keeps its settings")
		err = systemctl(ctx, "enable", unit(coordinator))
	} else {
		err = m.start(ctx, coordinator, m.Token, values{"advertise": m.advertiseFor(coordinator), "join": strings.Join(m.Join, ",")})
	}
	if err != nil {
		return err
	}
	// The coordinator is a member now, and may have a vote. It keeps running after any later
	// failure.
	if !m.joins() {
		err = m.awaitAddress(ctx)
	} else {
		err = m.awaitLeader(ctx)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(m.Stdout, "the coordinator is running%s\n", m.atAddress(coordinator))
	// Make the admin's client config the user's default. Use a symbolic link and not a copy,
	// because the coordinator renews the file. If the user already has a config, Symlink fails and
	// leaves it unchanged.
	admin := m.dataFile(coordinator, "client.yaml")
	own := m.ClientConfig
	if own != "" && os.MkdirAll(filepath.Dir(own), 0o700) == nil {
		_ = os.Symlink(admin, own) // the next line checks the result
	}
	if target, _ := os.Readlink(own); target != admin {
		fmt.Fprintf(m.Stdout, "to manage the cluster from this machine, run: export MUSTER_CONFIG=%s\n", admin)
	}
	m.startPage(ctx, isNew)
	return nil
}

func (m *machine) startAgent(ctx context.Context) (err error) {
	join, token := m.Join, m.Token
	if m.Coordinator {
		var own string
		if own, token, err = m.localToken(ctx); err != nil {
			return fmt.Errorf("create a token for the agent: %w", err)
		}
		join = unique(append([]string{own}, join...))
	}
	if m.joined(agent) {
		fmt.Fprintln(m.Stdout, "this machine has joined before: restarting its agent")
	}
	if err := m.releaseName(); err != nil {
		return err
	}
	settings := values{
		"node": m.Node, "join": strings.Join(join, ","), "advertise": m.advertiseFor(agent),
		"behind-nat": m.behindNAT, "outpost": m.Outpost, "no-pods": m.NoPods,
	}
	if err := m.start(ctx, agent, token, settings); err != nil {
		return err
	}
	fmt.Fprintf(m.Stdout, "the agent is running as node %s%s\n", m.Node, m.atAddress(agent))
	if !m.Outpost && !m.runsPods() {
		fmt.Fprintln(m.Stdout,
			`This node runs checks, but no pods. To change that, see "Nodes without pods" in docs/reference/operations.md.`)
	}
	return nil
}

// atAddress returns the end of a sentence about a running server. It is empty if the server has no
// address, like an outpost.
func (m *machine) atAddress(server string) string {
	if host := m.runningHost(server); host != "" && !m.Outpost {
		return " at the address " + host
	}
	return ""
}

// localToken returns the address of this machine's coordinator, and a token for one agent. It waits
// until the coordinator has a leader.
func (m *machine) localToken(ctx context.Context) (address, token string, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	for {
		var c *client.Client
		var made *musterv1.CreateTokenResponse
		if c, err = client.FromConfig(m.dataFile(coordinator, "client.yaml"), "muster"); err == nil {
			made, err = c.Cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{Ttl: durationpb.New(m.Timeout + time.Minute)})
			c.Close()
		}
		if err == nil {
			own, err := datadir.ReadAddresses(m.settings[coordinator]["data-dir"])
			return own.Listen, made.GetToken(), err
		}
		// A coordinator that has just joined may still have to write its client.yaml, or to replace
		// a revoked one.
		temporary := errors.Is(err, os.ErrNotExist) || reason.Of(err) == reason.Revoked || locator.Retryable(err)
		if !temporary || !wake.Sleep(ctx, pollInterval) {
			return "", "", err
		}
	}
}

// start writes the settings, and enables and starts a server. The token is in its settings only
// until it has started. If the start fails, the old settings are restored, and the server restarts
// with them. A server that was not established is stopped and disabled instead.
func (m *machine) start(ctx context.Context, server, token string, found values) (err error) {
	undo, err := m.writeSettings(server, found)
	if err != nil {
		return err
	}
	began := time.Now()
	explained := false
	defer func() {
		os.Remove(dropIn(server, tokenFile))
		if err == nil {
			return
		}
		// The rollback must also run after Ctrl-C.
		ctx := context.WithoutCancel(ctx)
		if !explained {
			log, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--output=cat", "--lines=3", fmt.Sprint("--since=@", began.Unix()),
				"SYSLOG_IDENTIFIER=muster", "_SYSTEMD_UNIT="+unit(server)).Output() // if this fails, the user still sees err
			fmt.Fprint(m.Stderr, string(log))
		}
		err = errors.Join(err, undo())
		switch {
		case !slices.Contains(m.established, server):
			err = errors.Join(err, systemctl(ctx, "disable", "--now", unit(server)))
		case len(m.changes[server]) > 0:
			err = errors.Join(err, systemctl(ctx, "restart", "--no-block", unit(server)))
		}
	}()
	if token != "" {
		if err := writeDropIn(server, tokenFile, fmt.Appendf(nil, "token: %q\n", token)); err != nil {
			return err
		}
	}
	if err := systemctl(ctx, "enable", unit(server)); err != nil {
		return err
	}
	starting, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	started := systemctl(starting, "restart", unit(server)) == nil
	if started && m.awaitJoin(starting, server) {
		return nil
	}
	if causes := notJoined.FindAllStringSubmatch(statusText(ctx, server), -1); len(causes) > 0 {
		explained = true
		return fmt.Errorf("the %s has not joined: %s", server, causes[len(causes)-1][1])
	}
	return fmt.Errorf(`the %s has not started or joined: "journalctl -u %s" has its whole log`, server, unit(server))
}

// notJoined finds the cause of a failed join in the status text of a server.
var notJoined = regexp.MustCompile(telemetry.NotJoined + "(.+)")

// statusText returns what a server has last reported to systemd, or "".
func statusText(ctx context.Context, server string) string {
	text, _ := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property=StatusText", unit(server)).Output()
	return string(text)
}

// awaitJoin reports whether a started server becomes part of the cluster before ctx ends.
//
// The state of the unit is not enough. A coordinator counts as started before it joins. An agent
// that has joined before counts as started even without a session (its connection to the leader),
// and systemd offers its readiness checks only as status text.
func (m *machine) awaitJoin(ctx context.Context, server string) bool {
	for {
		switch {
		case server == agent && strings.Contains(statusText(ctx, agent), "[+]session ok"):
			return true
		case server == coordinator && m.joined(coordinator):
			return true
		case server == coordinator && systemctl(ctx, "is-active", unit(coordinator)) != nil:
			return false
		case !wake.Sleep(ctx, pollInterval):
			return server == coordinator && m.joined(coordinator)
		}
	}
}

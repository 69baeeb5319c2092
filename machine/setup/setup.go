// Package setup prepares the machine on which it runs. [Doctor] checks it, for "muster doctor".
// [Run] starts muster's systemd units, for "muster init" and "muster join". [Reset] stops them.
//
// The commands never change /etc/muster/SERVER.yaml, which belongs to the package and the
// administrator. They write to the directory SERVER.yaml.d next to it.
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
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"sigs.k8s.io/yaml"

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
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// The servers that have a systemd unit and a config file.
const agent, coordinator, page = "agent", "coordinator", "ui"

// pollInterval is the pause between two looks at a starting server.
const pollInterval = 250 * time.Millisecond

func unit(server string) string { return "muster-" + server + ".service" }

// configDir is the directory of the config files that the systemd units pass to the servers.
const configDir = "/etc/muster"

func configFile(server string) string { return filepath.Join(configDir, server+".yaml") }

// Config describes what this machine should run. Errors name each setting by its flag.
type Config struct {
	// Join is HOST:PORT of a coordinator, or empty for the first machine. With Join, Token may be
	// empty only for [Doctor].
	Join, Token string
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
	// Timeout is the time that each server may take to start.
	Timeout time.Duration
	// ClientConfig is the path of the user's default client config, or "". If the file is missing,
	// it becomes a link to the admin's.
	ClientConfig string
	// ReadSettings returns the settings that "agent" or "coordinator" would have with a config file
	// and an environment, by the names of their flags. It returns a map even with an error.
	ReadSettings func(server, file string, environ []string) (map[string]string, error)
	// Stdout gets the results, and Stderr the warnings.
	Stdout, Stderr io.Writer
}

// machine has the config, and what the setup has found out.
type machine struct {
	Config
	// seenAt is the address from which a coordinator got this machine's request, if that is known.
	seenAt netip.Addr
	// behindNAT is the agent's setting behind-nat.
	behindNAT bool
	// podsOptional is true if the setup may continue on a machine that can't run pods. The method
	// report then sets NoPods instead of failing.
	podsOptional bool
	// known has the addresses of the coordinators that this machine knows from an earlier
	// join. "muster doctor" tests them if --join is not given.
	known []string
	// settings has the settings of the agent and the coordinator, by the names of their flags.
	settings map[string]map[string]string
	// leader is the connection of askLeader, or nil.
	leader locator.Conn
	// firewall caches the rules that checkRules has listed, by the name of the program.
	firewall map[string]string
}

// load validates the config, and reads the settings of the servers. A missing file gives the
// defaults.
func (m *machine) load() (err error) {
	switch _, tokenErr := identity.ParseToken(m.Token); {
	case m.Token != "" && tokenErr != nil:
		return validation.BadSettingf("--token: %v", tokenErr)
	case m.Outpost && m.Coordinator:
		return validation.BadSettingf("--outpost and --coordinator exclude each other")
	case m.NoAgent && !m.Coordinator:
		return validation.BadSettingf("--no-agent requires --coordinator")
	}
	m.settings = map[string]map[string]string{}
	for _, name := range []string{agent, coordinator} {
		if m.settings[name], err = m.unitSettings(name); err != nil {
			return err
		}
		m.dropOldAddress(name)
	}
	joinedAsOutpost := m.joined(agent) && m.settings[agent]["outpost"] == "true"
	m.Outpost = m.Outpost || joinedAsOutpost
	return nil
}

// dropOldAddress ignores an address that the setup of an earlier installation has left behind.
// mergeSettings drops it too.
func (m *machine) dropOldAddress(server string) {
	text, _ := os.ReadFile(filepath.Join(configFile(server)+".d", "setup.yaml")) // the file is optional
	var old struct{ Advertise string }
	if yaml.Unmarshal(text, &old) == nil && !m.joined(server) && m.settings[server]["advertise"] == old.Advertise {
		m.settings[server]["advertise"] = ""
	}
}

// variable matches an assignment in a unit's EnvironmentFile.
var variable = regexp.MustCompile(`(?m)^\s*(MUSTER_\w+)=["']?(.*?)["']?\s*$`)

// unitSettings returns the settings with which a server's unit would start it. Even after an
// error, the result has at least the default data directory.
func (c Config) unitSettings(name string) (map[string]string, error) {
	text, _ := os.ReadFile(filepath.Join(configDir, name+".env")) // the file is optional
	var environ []string
	for _, m := range variable.FindAllStringSubmatch(string(text), -1) {
		environ = append(environ, m[1]+"="+m[2])
	}
	settings, err := c.ReadSettings(name, configFile(name), environ)
	settings["data-dir"] = cmp.Or(settings["data-dir"], "/var/lib/muster/"+name)
	return settings, err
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
	if m.Join != "" || !m.joined(agent) || m.joined(coordinator) {
		return nil
	}
	return fmt.Errorf(`this machine is a node of a cluster already: to add a coordinator to that cluster, use "muster join --coordinator"; `+
		`to restore the cluster, run "muster snapshot restore" first; to leave it, run "muster reset", and %s`,
		datadir.MoveAway(m.settings[agent]["data-dir"]))
}

// Run checks the machine and starts its servers. It needs root and systemd. An invalid cfg gives a
// [validation.SettingError].
func Run(ctx context.Context, cfg Config) error {
	m := &machine{Config: cfg}
	if err := m.load(); err != nil {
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
	if err := m.refuseSecondCluster(); err != nil {
		return err
	}
	// A node that has joined before may have pods, so it must not be switched to no-pods
	// automatically.
	m.podsOptional = !m.joined(agent)
	isFirst := m.isFirst()
	if !m.SkipDoctor {
		fit := m.report(ctx, m.Stderr, false)
		if isFirst {
			fit = m.reportNetwork(ctx, m.Stderr, false) && fit
		}
		if !fit {
			return errors.New("nothing was changed: fix these problems, or pass --skip-doctor")
		}
	}
	if err := m.startServers(ctx); err != nil {
		if m.behindNAT && !m.joined(agent) && !m.joined(coordinator) {
			err = errors.Join(err, localaddr.SetHairpin(netip.Addr{}))
		}
		return err
	}
	if ip, _ := netip.ParseAddr(m.runningHost(m.mainServer())); ip.IsLoopback() && !m.Outpost {
		p := warns("repeat this command with --advertise and an IPv4 address, because the pod network does not work with IPv6",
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
	if m.Join == "" {
		fmt.Fprint(m.Stdout, `To add two coordinators with agents, or another node, run the output of these commands on those machines:
  muster token create --role coordinator --uses 2 --print-join-command
  muster token create --print-join-command
To get alerts, set notify and heartbeat in /etc/muster/coordinator.yaml.d/alerts.yaml (see docs/guides/alerts.md), and run:
  systemctl restart muster-coordinator
  muster notify test
`)
	}
	return nil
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
func (m *machine) startServers(ctx context.Context) error {
	keep := m.Coordinator && m.keepsCoordinator(ctx)
	if host := m.runningHost(coordinator); keep && m.Advertise != "" && m.Advertise != host {
		return fmt.Errorf(`nothing was changed: the coordinator runs at %s, and the cluster may need its vote: `+
			`to move it, see "Address changes" in docs/reference/operations.md`, host)
	}
	if err := m.prepareNAT(ctx); err != nil {
		return err
	}
	if m.Coordinator {
		if err := m.startCoordinator(ctx, keep); err != nil {
			return err
		}
	}
	if m.NoAgent {
		return nil
	}
	return m.startAgent(ctx)
}

// startCoordinator enables the coordinator, and starts it unless keep is true.
func (m *machine) startCoordinator(ctx context.Context, keep bool) (err error) {
	if keep {
		fmt.Fprintln(m.Stdout, "the coordinator was already running, and keeps its settings")
		err = systemctl(ctx, "enable", unit(coordinator))
	} else {
		err = m.start(ctx, coordinator, m.Token, map[string]any{"advertise": m.advertiseFor(coordinator), "join": m.Join})
	}
	if err != nil {
		return err
	}
	// The coordinator is a member now, and may have a vote. It keeps running after any later
	// failure.
	if m.Join == "" {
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
	return nil
}

func (m *machine) startAgent(ctx context.Context) (err error) {
	join, token := m.Join, m.Token
	if m.Coordinator {
		if join, token, err = m.localToken(ctx); err != nil {
			return fmt.Errorf("create a token for the agent: %w", err)
		}
	}
	if m.joined(agent) {
		fmt.Fprintln(m.Stdout, "this machine has joined before: restarting its agent")
	}
	if err := m.releaseName(); err != nil {
		return err
	}
	settings := map[string]any{
		"node": m.Node, "join": join, "advertise": m.advertiseFor(agent), "behind-nat": m.behindNAT, "outpost": m.Outpost, "no-pods": m.NoPods,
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

// mergeSettings returns a server's new setup.yaml, from the old one and the non-empty settings.
func (m *machine) mergeSettings(server string, old []byte, settings map[string]any) ([]byte, error) {
	merged := map[string]any{}
	if err := yaml.Unmarshal(old, &merged); err != nil {
		return nil, err
	}
	// If the server has not joined a cluster, any old settings belong to an installation whose data
	// is gone. Drop them.
	if !m.joined(server) {
		clear(merged)
	}
	// Don't keep an old value of the setting "join". A coordinator that was restored from a
	// snapshot refuses to start if "join" is set.
	delete(merged, "join")
	maps.DeleteFunc(settings, func(_ string, value any) bool { return value == "" || value == false })
	maps.Copy(merged, settings)
	return yaml.Marshal(merged)
}

// start writes the non-empty settings, and enables and starts a server. The token is on disk only
// until the server has started. If the start fails, the old settings are restored. The server is
// then also stopped and disabled, unless it was enabled before the call.
func (m *machine) start(ctx context.Context, server, token string, settings map[string]any) (err error) {
	dir := configFile(server) + ".d"
	file, tokenFile := filepath.Join(dir, "setup.yaml"), filepath.Join(dir, "token.yaml")
	// The error is ignored, because the file does not exist before the first setup.
	old, _ := os.ReadFile(file)
	text, err := m.mergeSettings(server, old, settings)
	if err := errors.Join(err, os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	wasEnabled := systemctl(ctx, "is-enabled", unit(server)) == nil
	began := time.Now()
	explained := false
	defer func() {
		os.Remove(tokenFile)
		if err == nil {
			return
		}
		// The rollback must also run after Ctrl-C.
		ctx := context.WithoutCancel(ctx)
		os.Remove(file)
		if len(old) > 0 {
			err = errors.Join(err, atomicfile.Write(file, old, 0o644))
		}
		if !wasEnabled {
			err = errors.Join(err, systemctl(ctx, "disable", "--now", unit(server)))
		}
		if explained {
			return
		}
		log, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--output=cat", "--lines=3", fmt.Sprint("--since=@", began.Unix()),
			"SYSLOG_IDENTIFIER=muster", "_SYSTEMD_UNIT="+unit(server)).Output() // if this fails, the user still sees err
		fmt.Fprint(m.Stderr, string(log))
	}()
	header := fmt.Sprintf("# Written by \"muster init\" or \"muster join\". These settings override %s.\n", configFile(server))
	if err := errors.Join(atomicfile.WriteDurable(file, append([]byte(header), text...), 0o644), os.Chmod(file, 0o644)); err != nil {
		return err
	}
	if err := writeToken(tokenFile, server, token); err != nil {
		return err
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

// writeToken writes a config file that only root and the server can read. It does nothing if the
// token is empty.
func writeToken(path, server, token string) error {
	if token == "" {
		return nil
	}
	if err := identity.WriteKeyFile(path, fmt.Appendf(nil, "token: %q\n", strings.TrimSpace(token))); err != nil || server != coordinator {
		return err
	}
	owner, err := user.Lookup("muster")
	if err != nil {
		return fmt.Errorf("the coordinator's unit needs a user: %w", err)
	}
	uid, _ := strconv.Atoi(owner.Uid) // it is a number on Linux
	return os.Chown(path, uid, -1)
}

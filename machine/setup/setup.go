// Package setup implements the commands that prepare the machine on which they run. "muster doctor" checks it (doctor.go). "muster init"
// and "muster join" start muster's systemd units, and "muster reset" stops them (this file).
//
// The commands never change /etc/muster/SERVER.yaml, which belongs to the package and the administrator. They write to the directory
// SERVER.yaml.d next to it.
//
// A user who only monitors external services needs no cgroups. So if a new machine lacks only what pods need, "muster init" and "muster
// join" continue, and give its agent the setting no-pods. The agent then reports a pod limit of 0. A machine that has already joined
// may have pods, so the commands fail there unless they get --no-pods. "muster doctor" as root still fails, because scripts use it to
// ask whether pods can run. Three alternatives to the setting no-pods were rejected:
//   - Making the machine an outpost. An outpost needs another token, refuses private
//     addresses as targets, and must join again to become a node.
//   - Running pods without limits. One pod could stop the machine, and the checks with it.
//   - A taint. "muster join" has no right to set one, and a pod that tolerates all taints would still be placed.
package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/server"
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
	"github.com/musterhq/muster/machine/teardown"
)

// The servers that have a systemd unit and a config file.
const agent, coordinator, page = "agent", "coordinator", "ui"

// pollInterval is the pause between two looks at a starting server.
const pollInterval = 250 * time.Millisecond

func unit(server string) string { return "muster-" + server + ".service" }

// configDir is the directory of the config files that the systemd units pass to the servers.
const configDir = "/etc/muster"

func configFile(server string) string { return filepath.Join(configDir, server+".yaml") }

// Commands returns "muster doctor", "muster init", "muster join" and "muster reset".
func Commands(env cli.Env) []*cobra.Command {
	return []*cobra.Command{initCommand(env), joinCommand(env), doctorCommand(env), resetCommand(env)}
}

// machine describes what this machine should run.
type machine struct {
	env cli.Env
	// join is HOST:PORT of a coordinator, or empty for the first machine. token may be empty only for "muster doctor".
	join, token                   string
	coordinator, outpost, noAgent bool
	node, advertise               string
	// seenAt is the address from which a coordinator got this machine's request, if that is known.
	seenAt netip.Addr
	// behindNAT is the agent's setting behind-nat.
	behindNAT bool
	// noPods is the agent's setting no-pods. podsOptional is true if the setup may continue on a machine that
	// can't run pods. The method report then sets noPods instead of failing.
	noPods, podsOptional bool
	// known has the addresses of the coordinators that this machine knows from an earlier
	// join. "muster doctor" tests them if --join is not given.
	known      []string
	skipDoctor bool
	timeout    time.Duration
	// settings has the settings of the agent and the coordinator, by the names of their flags.
	settings map[string]map[string]string
	// leader is the connection of askLeader, or nil.
	leader locator.Conn
	// firewall caches the rules that checkRules has listed, by the name of the program.
	firewall map[string]string
}

func (m *machine) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&m.node, "node", "", "name of the node (default: the setting in agent.yaml, or else the host name)")
	f.StringVar(&m.advertise, "advertise", "",
		"address at which other machines reach this one, also behind 1:1 NAT (default: from the route to the cluster, or the default route)")
	f.BoolVar(&m.noAgent, "no-agent", false, "start only the coordinator")
	f.BoolVar(&m.skipDoctor, "skip-doctor", false, `continue without the checks of "muster doctor"`)
	f.DurationVar(&m.timeout, "timeout", 2*time.Minute, "time that each server may take to start")
	m.addNoPodsFlag(cmd)
}

func (m *machine) addNoPodsFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&m.noPods, "no-pods", false, "the machine is a node for checks only")
}

func initCommand(env cli.Env) *cobra.Command {
	m := &machine{env: env, coordinator: true}
	cmd := &cobra.Command{
		Use: "init", Args: cobra.NoArgs, Short: "Make this machine the first of a new cluster",
		Long: `Check this machine, and start a coordinator and an agent as systemd services. They also start after a reboot.
If the machine can't run pods, its agent only probes the targets of checks.
The command needs root and muster's package. Put further settings into /etc/muster first.`,
		Example: "  muster init\n  muster init --advertise 10.0.0.1",
		RunE:    func(cmd *cobra.Command, _ []string) error { return m.setUp(cmd.Context()) },
	}
	m.addFlags(cmd)
	return cmd
}

func joinCommand(env cli.Env) *cobra.Command {
	m := &machine{env: env}
	cmd := &cobra.Command{
		Use: "join HOST:PORT --token TOKEN", Args: cobra.ExactArgs(1), Short: "Add this machine to a cluster",
		Long: `Check this machine, and start an agent as a systemd service. It also starts after a reboot.
If the machine can't run pods, the agent only probes the targets of checks.
"muster token create --print-join-command" prints the whole command. An outpost gets the labels of its token.
It ends with the tests of the paths to this machine, within 90 s. A failed test is a warning. After any failure, you can repeat the command.
The command needs root and muster's package. Put further settings into /etc/muster first.`,
		Example: "  muster join 10.0.0.1:7700 --token TOKEN\n  muster join 10.0.0.1:7700 --coordinator --token TOKEN",
		RunE: func(cmd *cobra.Command, args []string) error {
			m.join = args[0]
			if m.token == "" {
				return cli.Usagef(`--token is required: "muster token create" prints one`)
			}
			return m.setUp(cmd.Context())
		},
	}
	m.addFlags(cmd)
	m.addJoinFlags(cmd)
	return cmd
}

func (m *machine) addJoinFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&m.token, "token", "", `join token from "muster token create"`)
	f.BoolVar(&m.coordinator, "coordinator", false, "the machine runs a coordinator too; needs a token with that role")
	f.BoolVar(&m.outpost, "outpost", false, "the machine only probes the targets of checks")
}

// load validates the flags, and reads the settings of the servers. A missing file gives the defaults.
func (m *machine) load() (err error) {
	switch _, tokenErr := identity.ParseToken(m.token); {
	case m.token != "" && tokenErr != nil:
		return cli.Usagef("--token: %v", tokenErr)
	case m.outpost && m.coordinator:
		return cli.Usagef("--outpost and --coordinator exclude each other")
	case m.noAgent && !m.coordinator:
		return cli.Usagef("--no-agent requires --coordinator")
	}
	m.settings = map[string]map[string]string{}
	for _, name := range []string{agent, coordinator} {
		if m.settings[name], err = readSettings(name); err != nil {
			return err
		}
		m.dropOldAddress(name)
	}
	joinedAsOutpost := m.joined(agent) && m.settings[agent]["outpost"] == "true"
	m.outpost = m.outpost || joinedAsOutpost
	return nil
}

// dropOldAddress ignores an address that the setup of an earlier installation has left behind. mergeSettings drops it too.
func (m *machine) dropOldAddress(server string) {
	text, _ := os.ReadFile(filepath.Join(configFile(server)+".d", "setup.yaml")) // the file is optional
	var old struct{ Advertise string }
	if yaml.Unmarshal(text, &old) == nil && !m.joined(server) && m.settings[server]["advertise"] == old.Advertise {
		m.settings[server]["advertise"] = ""
	}
}

// variable matches an assignment in a unit's EnvironmentFile.
var variable = regexp.MustCompile(`(?m)^\s*(MUSTER_\w+)=["']?(.*?)["']?\s*$`)

// readSettings returns the settings with which a server's unit would start it. Even after an
// error, the result has at least the default data directory.
func readSettings(name string) (map[string]string, error) {
	text, _ := os.ReadFile(filepath.Join(configDir, name+".env")) // the file is optional
	var environ []string
	for _, m := range variable.FindAllStringSubmatch(string(text), -1) {
		environ = append(environ, m[1]+"="+m[2])
	}
	settings, err := server.ReadSettings(name, configFile(name), environ)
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

// refuseSecondCluster fails if "muster init" would create a new cluster on a machine that is already a node of another cluster.
func (m *machine) refuseSecondCluster() error {
	if m.join != "" || !m.joined(agent) || m.joined(coordinator) {
		return nil
	}
	return fmt.Errorf(`this machine is a node of a cluster already: to add a coordinator to that cluster, use "muster join --coordinator"; `+
		`to restore the cluster, run "muster snapshot restore" first; to leave it, run "muster reset", and %s`,
		datadir.MoveAway(m.settings[agent]["data-dir"]))
}

// setUp checks the machine and starts its servers.
func (m *machine) setUp(ctx context.Context) error {
	if err := m.load(); err != nil {
		return err
	}
	if err := needSystemd(ctx); err != nil {
		return err
	}
	// If Hostname fails, host is empty. CheckNodeName below rejects an empty node name.
	host, _ := os.Hostname()
	joinedAs := m.joinedName()
	m.node = cmp.Or(m.node, m.settings[agent]["node"], joinedAs, strings.ToLower(host))
	if why := validation.CheckNodeName(m.node); why != "" && !m.noAgent {
		return cli.Usagef("--node %q: %s", m.node, why)
	}
	if joinedAs != "" && joinedAs != m.node && !m.noAgent {
		return fmt.Errorf(`this machine has joined as node %s: pass --node %[1]s, or delete that node, run "muster reset", and %s`,
			joinedAs, datadir.MoveAway(m.settings[agent]["data-dir"]))
	}
	if err := m.refuseSecondCluster(); err != nil {
		return err
	}
	// A node that has joined before may have pods, so it must not be switched to no-pods automatically.
	m.podsOptional = !m.joined(agent)
	isFirst := m.isFirst()
	if !m.skipDoctor {
		fit := m.report(ctx, m.env.Stderr, false)
		if isFirst {
			fit = m.reportNetwork(ctx, m.env.Stderr, false) && fit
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
	if ip, _ := netip.ParseAddr(m.runningHost(m.mainServer())); ip.IsLoopback() && !m.outpost {
		p := warns("repeat this command with --advertise and an IPv4 address, because the pod network does not work with IPv6",
			"other machines can't reach %s, and pods get no network of their own", ip)
		p.print(m.env.Stderr, "address")
	}
	if isFirst && m.runsPods() {
		m.reportFirstNetwork(ctx)
	}
	if !isFirst && !m.outpost {
		if err := m.reportJoinedNetwork(ctx); err != nil {
			return err
		}
	}
	if m.join == "" {
		fmt.Fprint(m.env.Stdout, `To add two coordinators with agents, or another node, run the output of these commands on those machines:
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
	keep := m.coordinator && m.keepsCoordinator(ctx)
	if host := m.runningHost(coordinator); keep && m.advertise != "" && m.advertise != host {
		return fmt.Errorf(`nothing was changed: the coordinator runs at %s, and the cluster may need its vote: `+
			`to move it, see "Address changes" in docs/reference/operations.md`, host)
	}
	if err := m.prepareNAT(ctx); err != nil {
		return err
	}
	if m.coordinator {
		if err := m.startCoordinator(ctx, keep); err != nil {
			return err
		}
	}
	if m.noAgent {
		return nil
	}
	return m.startAgent(ctx)
}

// startCoordinator enables the coordinator, and starts it unless keep is true.
func (m *machine) startCoordinator(ctx context.Context, keep bool) (err error) {
	if keep {
		fmt.Fprintln(m.env.Stdout, "the coordinator was already running, and keeps its settings")
		err = systemctl(ctx, "enable", unit(coordinator))
	} else {
		err = m.start(ctx, coordinator, m.token, map[string]any{"advertise": m.advertiseFor(coordinator), "join": m.join})
	}
	if err != nil {
		return err
	}
	// The coordinator is a member now, and may have a vote. It keeps running after any later failure.
	if m.join == "" {
		err = m.awaitAddress(ctx)
	} else {
		err = m.awaitLeader(ctx)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(m.env.Stdout, "the coordinator is running%s\n", m.atAddress(coordinator))
	// Make the admin's client config the user's default. Use a symbolic link and not a copy, because the coordinator
	// renews the file. If the user already has a config, Symlink fails and leaves it unchanged.
	admin := m.dataFile(coordinator, "client.yaml")
	own := m.env.DefaultConfigPath()
	if own != "" && os.MkdirAll(filepath.Dir(own), 0o700) == nil {
		_ = os.Symlink(admin, own) // the next line checks the result
	}
	if target, _ := os.Readlink(own); target != admin {
		fmt.Fprintf(m.env.Stdout, "to manage the cluster from this machine, run: export MUSTER_CONFIG=%s\n", admin)
	}
	return nil
}

func (m *machine) startAgent(ctx context.Context) (err error) {
	join, token := m.join, m.token
	if m.coordinator {
		if join, token, err = m.localToken(ctx); err != nil {
			return fmt.Errorf("create a token for the agent: %w", err)
		}
	}
	if m.joined(agent) {
		fmt.Fprintln(m.env.Stdout, "this machine has joined before: restarting its agent")
	}
	if err := m.releaseName(); err != nil {
		return err
	}
	settings := map[string]any{
		"node": m.node, "join": join, "advertise": m.advertiseFor(agent), "behind-nat": m.behindNAT, "outpost": m.outpost, "no-pods": m.noPods,
	}
	if err := m.start(ctx, agent, token, settings); err != nil {
		return err
	}
	fmt.Fprintf(m.env.Stdout, "the agent is running as node %s%s\n", m.node, m.atAddress(agent))
	if !m.outpost && !m.runsPods() {
		fmt.Fprintln(m.env.Stdout,
			`This node runs checks, but no pods. To change that, see "Nodes without pods" in docs/reference/operations.md.`)
	}
	return nil
}

// atAddress returns the end of a sentence about a running server. It is empty if the server has no address, like an outpost.
func (m *machine) atAddress(server string) string {
	if host := m.runningHost(server); host != "" && !m.outpost {
		return " at the address " + host
	}
	return ""
}

// localToken returns the address of this machine's coordinator, and a token for one agent. It waits until the coordinator has a leader.
func (m *machine) localToken(ctx context.Context) (address, token string, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	for {
		var c *client.Client
		var made *musterv1.CreateTokenResponse
		if c, err = client.FromConfig(m.dataFile(coordinator, "client.yaml"), "muster"); err == nil {
			made, err = c.Cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{Ttl: durationpb.New(m.timeout + time.Minute)})
			c.Close()
		}
		if err == nil {
			own, err := datadir.ReadAddresses(m.settings[coordinator]["data-dir"])
			return own.Listen, made.GetToken(), err
		}
		// A coordinator that has just joined may still have to write its client.yaml, or to replace a revoked one.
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
	// If the server has not joined a cluster, any old settings belong to an installation whose data is gone. Drop them.
	if !m.joined(server) {
		clear(merged)
	}
	// Don't keep an old value of the setting "join". A coordinator that was restored from a snapshot refuses to start if "join" is set.
	delete(merged, "join")
	maps.DeleteFunc(settings, func(_ string, value any) bool { return value == "" || value == false })
	maps.Copy(merged, settings)
	return yaml.Marshal(merged)
}

// start writes the non-empty settings, and enables and starts a server. The token is on disk only until the server has started. If the
// start fails, the old settings are restored. The server is then also stopped and disabled, unless it was enabled before the call.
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
		fmt.Fprint(m.env.Stderr, string(log))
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
	starting, cancel := context.WithTimeout(ctx, m.timeout)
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
// The state of the unit is not enough. A coordinator counts as started before it joins. An agent that has joined before counts as
// started even without a session (its connection to the leader), and systemd offers its readiness checks only as status text.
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

// writeToken writes a config file that only root and the server can read. It does nothing if the token is empty.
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

func resetCommand(env cli.Env) *cobra.Command {
	grace := 30 * time.Second
	cmd := &cobra.Command{
		Use: "reset", Args: cobra.NoArgs, Short: "Stop and disable all of muster on this machine, and keep its data",
		Long: `Stop and disable muster's systemd services, stop the pods, and remove their links, routes, rules, mounts and cgroups.
The data directories stay, with volumes and snapshots. Only volumes in memory are lost. Removing the package does the same.
The cluster treats the machine as dead, so run "muster drain" first.`,
		Example: "  muster reset",
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := cmd.Context()
			if os.Geteuid() != 0 {
				return errors.New("this command needs root: run it with sudo")
			}
			wasCoordinator := systemctl(ctx, "is-enabled", unit(coordinator)) == nil
			for _, name := range []string{agent, coordinator, page, "discover@"} {
				if systemctl(ctx, "cat", unit(name)) != nil {
					continue
				}
				// "discover@" is a template unit. Disabling a template disables all its instances, but stopping them
				// needs the pattern "discover@*".
				running := unit(strings.Replace(name, "@", "@*", 1))
				// Stop the unit even if it could not be disabled.
				disableErr := systemctl(ctx, "disable", unit(name))
				stopErr := systemctl(ctx, "stop", running)
				if disableErr != nil {
					return disableErr
				}
				if stopErr != nil {
					return stopErr
				}
			}
			settings, err := readSettings(agent)
			// Removing the package runs this command. A typo in the config file must not block that, so continue after
			// an error.
			if err != nil {
				fmt.Fprintf(env.Stderr, "%v: assuming that the agent's data is in %s\n", err, settings["data-dir"])
			}
			if err := teardown.StopNode(ctx, settings["data-dir"], grace); err != nil {
				return err
			}
			if err := localaddr.SetHairpin(netip.Addr{}); err != nil {
				return err
			}
			fmt.Fprintln(env.Stdout, "muster is stopped, and its data is kept")
			if wasCoordinator {
				fmt.Fprintln(env.Stdout, `This machine was a coordinator. The quorum counts it until you run "muster delete coordinator", `+
					"and its data has all keys of the cluster.")
			}
			return nil
		},
	}
	cmd.Flags().DurationVar(&grace, "grace-period", grace, "time between SIGTERM and SIGKILL for the processes of pods")
	return cmd
}

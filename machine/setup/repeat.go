package setup

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
)

// unfinishedFile exists from the first change of a run until its end. The next run then completes
// the setup, and may have other settings.
const unfinishedFile = configDir + "/setup.unfinished"

// fixedSettings identify a server in its cluster, so --reconfigure does not change them.
var fixedSettings = []string{"data-dir", "name", "node", "outpost"}

// establishedServers returns the servers that have joined and are enabled. The page belongs to the
// coordinator, because it need not have started.
func (m *machine) establishedServers(ctx context.Context) (servers []string) {
	for _, server := range []string{coordinator, agent} {
		if m.joined(server) && systemctl(ctx, "is-enabled", unit(server)) == nil {
			servers = append(servers, server)
		}
	}
	if slices.Contains(servers, coordinator) {
		servers = append(servers, page)
	}
	return servers
}

// mayChange reports whether this run may change the settings of established servers.
func (m *machine) mayChange() bool { return m.Reconfigure || exists(unfinishedFile) }

// refuseChanges fails if the command line has settings that this run must not or can't apply. It
// names no values, because they may be secret.
func (m *machine) refuseChanges() error {
	var changed, fixed []string
	for _, server := range m.established {
		for _, name := range m.changes[server] {
			changed = append(changed, server+"."+name)
			if slices.Contains(fixedSettings, name) {
				fixed = append(fixed, server+"."+name)
			}
		}
	}
	const differs = "nothing was changed: this machine has joined with other values of "
	switch {
	case len(fixed) > 0:
		return fmt.Errorf(differs+`%s: to change %s, see "Nodes" and "Coordinators" in docs/reference/operations.md`,
			strings.Join(changed, ", "), strings.Join(fixed, ", "))
	case len(changed) > 0 && !m.mayChange():
		return fmt.Errorf(differs+"%s: pass --reconfigure to apply the new ones", strings.Join(changed, ", "))
	case len(m.overridden) > 0:
		return fmt.Errorf("nothing was changed: a .env file or a file after %s in %s overrides %s: remove the setting there",
			setupFile, configDir, strings.Join(m.overridden, ", "))
	}
	return nil
}

// refuseCoordinatorOnOutpost fails if --coordinator contradicts the --outpost of an earlier run.
func (m *machine) refuseCoordinatorOnOutpost() error {
	if !m.Coordinator || m.NoAgent || m.joined(coordinator) || !m.joinedAsOutpost() {
		return nil
	}
	return errors.New(`nothing was changed: this machine has joined with --outpost, which excludes --coordinator: ` +
		`to remove the outpost, see "Nodes" in docs/reference/operations.md`)
}

// refuseNoAgent fails if --no-agent is the only difference to the machine, because no run removes
// an agent. A run that has other work continues: a restore starts a coordinator next to an agent.
func (m *machine) refuseNoAgent(ctx context.Context) error {
	if !m.NoAgent || !slices.Contains(m.established, agent) {
		return nil
	}
	hasChanges := len(m.changes[coordinator]) > 0 || len(m.changes[page]) > 0
	if hasChanges || exists(unfinishedFile) || !m.isUp(ctx, coordinator) {
		return nil
	}
	return fmt.Errorf(`nothing was changed: this machine has an agent, which --no-agent does not remove: leave the flag out; `+
		`to remove the agent, run "muster drain %s", "muster reset" (it stops all of muster here), `+
		`this command again, and "muster delete node %[1]s"`, m.joinedName())
}

// printKeptRoles prints the machine's roles that the command line leaves out. They stay, like
// omitted settings.
func (m *machine) printKeptRoles(given Config) {
	for _, server := range []string{coordinator, agent} {
		if slices.Contains(m.established, server) && !slices.Contains(given.servers(), server) {
			fmt.Fprintln(m.Stdout, "this machine keeps its", server)
		}
	}
	if m.joinedAsOutpost() && !given.Outpost {
		fmt.Fprintln(m.Stdout, "this machine stays an outpost")
	}
}

// isUp reports whether a server is established and running.
func (m *machine) isUp(ctx context.Context, server string) bool {
	return slices.Contains(m.established, server) && systemctl(ctx, "is-active", unit(server)) == nil
}

// isDone reports whether an earlier run has done all that this one would do. It fails if the
// command is for another cluster. It needs no coordinator.
func (m *machine) isDone(ctx context.Context) (bool, error) {
	needsStart := func(server string) bool { return !m.isUp(ctx, server) }
	if m.mayChange() || slices.ContainsFunc(m.servers(), needsStart) {
		return false, nil
	}
	own, err := identity.Load(m.dataFile(m.mainServer(), "identity.pem"))
	if err != nil {
		return false, err
	}
	m.loadKnown()
	addresses := m.Join
	if len(addresses) == 0 {
		addresses = m.known
	}
	if len(addresses) == 0 {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if p := m.findCoordinator(ctx, addresses); p != nil {
		p.warning = !p.permanent && m.namesOwnCluster(own, addresses)
		p.print(m.Stderr, "coordinator")
		if !p.warning {
			return false, errors.New("nothing was changed: this machine has already joined, and the command seems to be for another cluster")
		}
		return true, nil
	}
	if m.NoAgent || !m.contact.refuses(ctx, own) {
		return true, nil
	}
	fmt.Fprintln(m.Stdout, "the cluster no longer accepts this node's certificate, so the node must join again")
	m.tokenOptional = m.Coordinator // a coordinator creates the token for its agent
	return false, m.loadToken()
}

// namesOwnCluster reports whether the token or the addresses are of the cluster that issued own.
func (m *machine) namesOwnCluster(own *identity.Credentials, addresses []string) bool {
	token, _ := identity.ParseToken(m.Token) // the token is optional
	isOwnToken := token.CAHash == identity.CAHash(own.CA) || token.CAHash == identity.ClusterHash(own.CA)
	knowsAddress := slices.ContainsFunc(addresses, func(address string) bool { return slices.Contains(m.known, address) })
	return !m.hasForeignToken(own.Roots()) && (isOwnToken || knowsAddress)
}

// refuses reports whether the node with these credentials was deleted, or has missed a rotation of
// the CA.
func (c contact) refuses(ctx context.Context, own *identity.Credentials) bool {
	var holder identity.Holder
	holder.Set(own.TLS())
	cfg := identity.ClientTLS(&holder, own.Roots()...)
	if errors.Is(cfg.VerifyConnection(tls.ConnectionState{PeerCertificates: c.chain}), identity.ErrRotated) {
		return true
	}
	_, err := getTime(ctx, c.address, cfg)
	return reason.Of(err) == reason.Revoked
}

package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/snapshot"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/membership"
)

// guardOf is what a guard's answer means for the verdict on its node.
func guardOf(s membership.GuardSign) failover.Guard {
	switch s.State {
	case membership.GuardRefused:
		return failover.GuardRefused
	case membership.GuardAnswered:
		switch {
		case s.Answer.Agent == fence.AgentRunning:
			return failover.GuardAgentRuns
		case s.Answer.Supervisors > 0:
			return failover.GuardAgentDown
		default: // nothing is left that could run
			return failover.GuardNothingLeft
		}
	}
	return failover.GuardSilent
}

func askGuard(ctx context.Context, address string) failover.Guard {
	return guardOf(membership.AskGuard(ctx, address))
}

// members is the gossip's word on each member.
func members(m *membership.Membership) func() map[string]string {
	return func() map[string]string {
		all := m.Members()
		out := make(map[string]string, len(all))
		for _, member := range all {
			out[member.Name] = string(member.State)
		}
		return out
	}
}

// circle is where names are on the circle from which witnesses are chosen.
var circle = maphash.MakeSeed()

// addressesFor is how long the addresses of this machine are believed.
const addressesFor = 10 * time.Second

// localAddresses returns a function that reports whether HOST:PORT is on this machine.
func localAddresses() func(address string) bool {
	var mu sync.Mutex
	var read time.Time
	own := map[netip.Addr]bool{}
	return func(address string) bool {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(read) > addressesFor {
			addrs, err := net.InterfaceAddrs()
			if err == nil {
				clear(own)
			}
			for _, a := range addrs {
				if prefix, err := netip.ParsePrefix(a.String()); err == nil {
					own[prefix.Addr()] = true
				}
			}
			read = time.Now()
		}
		at, err := netip.ParseAddrPort(address)
		ip := at.Addr().Unmap()
		return err == nil && (ip.IsLoopback() || own[ip])
	}
}

// witnessesOf are the members to ask about a node in a turn, at most so many: agents that are alive, those of other zones first. They are the
// next ones on the circle from where the node and the turn are: not the same few for all of a large loss, and the same ones while
// other members come and go.
func witnessesOf(node, zone string, turn int, members []membership.Member, most int) []membership.Member {
	type candidate struct {
		near   bool
		ahead  uint64
		member *membership.Member
	}
	order := func(a, b candidate) int {
		switch {
		case a.near == b.near:
			return cmp.Compare(a.ahead, b.ahead)
		case a.near:
			return 1
		}
		return -1
	}
	start := maphash.String(circle, node+"/"+strconv.Itoa(turn))
	var chosen []candidate
	for i := range members {
		m := &members[i]
		if m.Name == node || m.State != membership.Alive || m.Meta.Role != membership.Agent {
			continue
		}
		c := candidate{m.Meta.Zone == zone, maphash.String(circle, m.Name) - start, m}
		if at, _ := slices.BinarySearchFunc(chosen, c, order); at < most {
			chosen = slices.Insert(chosen, at, c)
			chosen = chosen[:min(most, len(chosen))]
		}
	}
	able := make([]membership.Member, len(chosen))
	for i, c := range chosen {
		able[i] = *c.member
	}
	return able
}

// independent leaves out the members on this machine, unless the guard is here, too: they reach other machines through the same network as the
// coordinator. It changes members.
func independent(members []membership.Member, guard string, local func(address string) bool) []membership.Member {
	if local(guard) {
		return members
	}
	return slices.DeleteFunc(members, func(m membership.Member) bool { return local(m.Address) })
}

// witnesses asks them.
func witnesses(m *membership.Membership, local func(address string) bool) leader.Witnesses {
	return func(ctx context.Context, q leader.Inquiry, heard func(failover.Witness)) int {
		ctx, cancel := context.WithTimeout(ctx, 1500*time.Millisecond)
		defer cancel()
		var wg sync.WaitGroup
		var answered atomic.Int32
		n := q.Node
		all := independent(m.Members(), n.Info.GuardAddress, local)
		for _, member := range witnessesOf(n.Name, n.Label("topology.kubernetes.io/zone"), q.Turn, all, q.Most) {
			if q.Known[member.Name] {
				answered.Add(1)
				continue
			}
			wg.Go(func() {
				sight, err := m.Ask(ctx, member.Name, membership.Request{
					Node: n.Name, Gossip: n.Info.GossipAddress, Guard: n.Info.GuardAddress,
				})
				if err != nil {
					return // a witness that does not answer says nothing
				}
				answered.Add(1)
				heard(failover.Witness{
					Member: member.Name, Domain: member.Meta.Zone, Guard: guardOf(sight.Guard), AgentAnswered: sight.Agent,
				})
			})
		}
		wg.Wait()
		return int(answered.Load())
	}
}

// tokens speaks of tokens as the API does.
type tokens struct{ *trust.Authority }

var roles = map[musterv1.Role]identity.Role{
	musterv1.Role_ROLE_NODE: identity.RoleNode, musterv1.Role_ROLE_VIEWER: identity.RoleViewer,
	musterv1.Role_ROLE_EDITOR: identity.RoleEditor, musterv1.Role_ROLE_ADMIN: identity.RoleAdmin,
}

func (t tokens) Create(ctx context.Context, role musterv1.Role, ttl time.Duration, uses int) (string, error) {
	return t.Authority.Create(ctx, roles[role], ttl, uses)
}

func (t tokens) List(ctx context.Context) ([]*musterv1.Token, error) {
	all, err := t.Authority.List(ctx)
	if err != nil {
		return nil, err
	}
	var out []*musterv1.Token
	for _, k := range all {
		pb := &musterv1.Token{
			Id: k.ID, ExpireTime: timestamppb.New(k.ExpireTime), CreateTime: timestamppb.New(k.CreateTime), UsesLeft: int32(k.UsesLeft),
		}
		for r, role := range roles {
			if role == k.Role {
				pb.Role = r
			}
		}
		out = append(out, pb)
	}
	return out, nil
}

// boottime reads the clock that goes on while the machine is suspended.
func boottime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		panic("no boot time: " + err.Error()) // every kernel that we run on has it
	}
	return time.Duration(now.Nano())
}

// homeFile has an id of the data directory.
const homeFile = "directory.id"

// home identifies a data directory where it is now: by the id in it, the machine's boot and its place, since its lock says nothing
// about a copy.
func home(dir, bootFile string) (string, error) {
	boot, err := os.ReadFile(bootFile)
	if err != nil {
		return "", fmt.Errorf("id of the boot: %w", err)
	}
	at, err := datadir.PlaceOf(dir)
	if err != nil {
		return "", err
	}
	id, err := homeID(dir)
	return fmt.Sprintf("%s %s %s", id, strings.TrimSpace(string(boot)), at.Directory), err
}

// homeID is the id of a data directory, made where there is none.
func homeID(dir string) (string, error) {
	path := filepath.Join(dir, homeFile)
	text, err := os.ReadFile(path)
	if err == nil && len(text) > 0 {
		return strings.TrimSpace(string(text)), nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("id of the data directory: %w", err)
	}
	id := fleet.NewUID()
	if err := os.WriteFile(path, []byte(id+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("id of the data directory: %w", err)
	}
	return id, nil
}

// writeSnapshot writes a copy of the store; the header's revision is what the store says.
func writeSnapshot(ctx context.Context, db *etcd.Store, out io.Writer, h snapshot.Header) error {
	var w *snapshot.Writer
	begin := func(revision int64) (err error) {
		h.Revision = revision
		w, err = snapshot.NewWriter(out, h)
		return err
	}
	if err := db.Copy(ctx, begin, func(r etcd.Raw) error { return w.Add(snapshot.Record(r)) }); err != nil {
		return err
	}
	return w.Close()
}

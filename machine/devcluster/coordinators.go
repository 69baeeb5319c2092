package devcluster

import (
	"context"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/coordinator"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// maxCoordinators is the largest number of coordinators that a cluster accepts.
const maxCoordinators = 7

// coordinatorName returns the name of a coordinator and of its data directory. The index starts
// at 0.
func coordinatorName(i int) string {
	if i == 0 {
		return "coordinator"
	}
	return fmt.Sprintf("coordinator-%d", i+1)
}

var isCoordinator = regexp.MustCompile(`^coordinator(-\d)?$`).MatchString

// startCoordinators starts only the first coordinator if the cluster is new. If the directory has
// coordinators from an earlier run, it starts all of them together, because they can't serve until
// a majority is running. It waits until the first started coordinator listens.
// It returns the addresses of that coordinator, and the admin's client context.
func (d *Cluster) startCoordinators(ctx context.Context) (addresses datadir.Addresses, admin clientconfig.Context, err error) {
	var names []string
	for i := range d.cfg.Coordinators {
		if coordinator.HasCluster(d.dir(coordinatorName(i))) {
			names = append(names, coordinatorName(i))
		}
	}
	if len(names) == 0 {
		names = []string{coordinatorName(0)}
	}
	for _, name := range names {
		if err := d.startCoordinator(name, nil); err != nil {
			return addresses, admin, err
		}
	}
	var conf *clientconfig.Config
	err = d.poll(ctx, func() (bool, error) {
		if addresses, err = datadir.ReadAddresses(d.dir(names[0])); err == nil && addresses.Listen != "" {
			conf, err = clientconfig.Load(filepath.Join(d.dir(names[0]), "client.yaml"))
		}
		return conf != nil, ignore(err, fs.ErrNotExist)
	})
	if err == nil {
		admin, err = conf.Context("")
	}
	return addresses, admin, err
}

// addCoordinators starts the coordinators that are not part of the cluster yet, and makes them
// join. It waits until all coordinators are reachable and are voting members, and returns their
// addresses.
func (d *Cluster) addCoordinators(ctx context.Context, conn grpc.ClientConnInterface, join string) (addresses []string, err error) {
	for i := range d.cfg.Coordinators {
		name := coordinatorName(i)
		if coordinator.HasCluster(d.dir(name)) {
			continue
		}
		token, err := d.createToken(ctx, conn, musterv1.Role_ROLE_COORDINATOR, 1)
		if err != nil {
			return nil, err
		}
		if err := d.startCoordinator(name, []string{"MUSTER_COORDINATOR_JOIN=" + join, "MUSTER_COORDINATOR_TOKEN=" + token}); err != nil {
			return nil, err
		}
	}
	err = d.poll(ctx, func() (bool, error) {
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		r, err := musterv1.NewCoordinatorServiceClient(conn).ListCoordinators(callCtx, &musterv1.ListCoordinatorsRequest{})
		if unavailable(err) {
			return false, nil
		}
		addresses = nil
		for _, c := range r.GetCoordinators() {
			if c.GetReachable() && c.GetRole() != musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER {
				addresses = append(addresses, c.GetAddress())
			}
		}
		return len(addresses) >= d.cfg.Coordinators, err
	})
	return addresses, err
}

// startCoordinator starts one coordinator, and does not wait for it. Only the first coordinator
// uses the default ports.
func (d *Cluster) startCoordinator(name string, env []string) error {
	addressFile := filepath.Join(d.dir(name), "addresses.json")
	args := []string{"coordinator", "--data-dir", d.dir(name), "--name", name, "--lease-ttl", LeaseTTL, "--agent-grace", LeaseTTL}
	args = append(args, d.cfg.CoordinatorFlags...)
	for _, l := range []struct {
		flag, what, port string
		udp              bool
	}{
		{"--listen", "the API", "7700", false}, {"--http-listen", "HTTPS", "7701", false}, {"--gossip-listen", "gossip", "7706", true},
		{"--ping-listen", "the receiver of pings", "7705", false},
	} {
		port := l.port
		if d.cfg.FreePorts || name != coordinatorName(0) {
			port = "0"
		} else if portInUse(l.port, l.udp) {
			d.logf("port %s is taken: %s uses a free port instead (see %s)", l.port, l.what, addressFile)
			port = "0"
		}
		args = append(args, l.flag, net.JoinHostPort(d.hosts.Address(name), port))
	}
	// Remove the old address file. A killed coordinator leaves it behind, and its ports must not be
	// taken for those of the new process.
	if err := os.Remove(addressFile); ignore(err, fs.ErrNotExist) != nil {
		return err
	}
	p, err := d.start(name, env, args...)
	if err == nil {
		d.coordinators = append(d.coordinators, p)
	}
	return err
}

// portInUse reports whether the TCP port is in use on loopback. If udp is true, it also checks the
// UDP port.
func portInUse(port string, udp bool) bool {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return true
	}
	l.Close()
	if !udp {
		return false
	}
	c, err := net.ListenPacket("udp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return true
	}
	c.Close()
	return false
}

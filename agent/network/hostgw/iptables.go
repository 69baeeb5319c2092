package hostgw

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/agent/network"
)

// iptablesTimeout limits one run of iptables, including its wait for the lock of the legacy
// backend.
const iptablesTimeout = 5 * time.Second

// forwardRules returns the iptables rules that accept the traffic of the pod network. Each rule has
// the same iptables comment, which is the second result. That comment begins with the name of the
// bridge.
func forwardRules(bridge string, cluster netip.Prefix) (rules []string, comment string) {
	comment = bridge + ":" + cluster.String()
	for _, match := range []string{
		"-i " + bridge,
		"-o " + bridge,
		"-m conntrack --ctstate DNAT --ctreplsrc " + cluster.String(), // traffic to a Service's node port that goes on to another node's pod
	} {
		rules = append(rules, "FORWARD "+match+" -m comment --comment "+comment+" -j ACCEPT")
	}
	return rules, comment
}

// syncForwardRules lets pod traffic pass the FORWARD chain of iptables. Docker sets the policy of
// that chain to DROP. A rule in the agent's own nftables table can't override that, because a
// packet is lost if any table drops it. So syncForwardRules appends forwardRules to each FORWARD
// chain that has the policy DROP. The rules come last, so an administrator's explicit rules still
// apply. If cluster is the zero Prefix, syncForwardRules removes the rules.
//
// syncForwardRules runs the machine's iptables programs instead of writing the rules over netlink.
// Rules that are written over netlink may have a form that iptables can't translate, and iptables
// would then refuse to list the whole table. The programs offer only text, so syncForwardRules has
// to parse their output.
func (k *kernel) syncForwardRules(bridge string, cluster netip.Prefix) error {
	want, comment := forwardRules(bridge, cluster)
	return network.InNamespace(k.ns, func() (failed error) {
		for _, program := range iptablesPrograms() {
			listing, err := iptables(program, "-S FORWARD")
			if err != nil {
				continue // the kernel lacks this backend, or the chain belongs to another program
			}
			var changes []string
			for line := range strings.Lines(strings.ReplaceAll(listing, `"`, "")) {
				if strings.Contains(line, " --comment "+bridge+":") {
					changes = append(changes, "-D"+strings.TrimPrefix(line, "-A"))
				}
			}
			if len(changes) == len(want) && strings.Count(listing, comment) == len(want) {
				continue
			}
			if cluster.IsValid() && strings.Contains(listing, "-P FORWARD DROP") {
				for _, rule := range want {
					changes = append(changes, "-A "+rule)
				}
			}
			for _, change := range changes {
				_, err := iptables(program, change)
				failed = errors.Join(failed, err)
			}
		}
		return failed
	})
}

// iptablesPrograms returns one installed program for each backend of iptables. It includes the
// legacy backend only if that backend is already in use, because even listing its rules would
// create its table.
func iptablesPrograms() []string {
	missing := func(program string) bool {
		_, err := exec.LookPath(program)
		return err != nil
	}
	programs := []string{"iptables-nft"}
	if missing("iptables-nft") && missing("iptables-legacy") {
		programs = []string{"iptables"}
	}
	if tables, _ := os.ReadFile("/proc/thread-self/net/ip_tables_names"); bytes.Contains(tables, []byte("filter")) {
		programs = append(programs, "iptables-legacy")
	}
	return slices.DeleteFunc(programs, missing)
}

func iptables(program, args string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), iptablesTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, strings.Fields("-w "+args)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %.200s", program, args, err, bytes.TrimSpace(out))
	}
	return string(out), nil
}

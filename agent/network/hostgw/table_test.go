package hostgw

import (
	"errors"
	"testing"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nltest"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// Linux 6.1 without CONFIG_NF_TABLES_IPV4, such as Debian 12's user-mode-linux, refuses a new IPv4
// table with EOPNOTSUPP.
func TestTableRemovalSucceedsOnAKernelWithoutNftablesForIPv4(t *testing.T) {
	for reply, want := range map[unix.Errno]error{unix.EOPNOTSUPP: nil, unix.EPERM: unix.EPERM} {
		conn, err := nftables.New(nftables.WithTestDial(func(requests []netlink.Message) ([]netlink.Message, error) {
			if len(requests) == 0 {
				return nil, nil
			}
			return nltest.Error(int(reply), requests[1:]) // the first message only begins the batch
		}))
		if err != nil {
			t.Fatal(err)
		}
		if err := (&tableClient{conn: &nft.Conn{Conn: conn}}).remove("muster"); !errors.Is(err, want) {
			t.Errorf("the kernel replies %v: got %v, want %v", reply, err, want)
		}
	}
}

package nft

import (
	"bytes"
	"errors"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// The library google/nftables v0.3.0 can neither write nor read rules with the nftables expression
// "ct original" correctly. This file has the workarounds. See findings/nftables-ct-direction.sh.

// OriginalDestination loads the destination address that a connection had before NAT. Rules that
// use it must be written with Conn.Writer.
var OriginalDestination expr.Any = &expr.Ct{Key: expr.CtKeyDST, Register: Register}

// Writer returns a write-only connection for rules that use OriginalDestination. The library
// google/nftables cannot encode that expression correctly. The connection therefore uses the
// library's TestDial hook to replace NFT_CT_DST with NFT_CT_DST_IP in each outgoing rule.
func (c *Conn) Writer() *nftables.Conn {
	key := func(k uint32) []byte {
		attr, _ := netlink.MarshalAttributes([]netlink.Attribute{{Type: unix.NFTA_CT_KEY, Data: binaryutil.BigEndian.PutUint32(k)}})
		return attr
	}
	legacy, _ := expr.Marshal(unix.NFPROTO_IPV4, OriginalDestination)
	current := bytes.Replace(legacy, key(unix.NFT_CT_DST), key(unix.NFT_CT_DST_IP), 1)
	return &nftables.Conn{TestDial: func(batch []netlink.Message) ([]netlink.Message, error) {
		if len(batch) == 0 {
			return c.socket.Receive()
		}
		for i, m := range batch {
			if m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE {
				batch[i].Data = bytes.ReplaceAll(m.Data, legacy, current)
			}
		}
		_, err := c.socket.SendMessages(batch)
		return nil, err
	}}
}

// RawRules returns the undecoded rules of an IPv4 chain, or no rules if the chain is missing. It
// replaces the library's GetRules, which cannot decode rules that use OriginalDestination.
func (c *Conn) RawRules(table, chain string) ([]netlink.Message, error) {
	attrs := netlink.NewAttributeEncoder()
	attrs.String(unix.NFTA_RULE_TABLE, table)
	attrs.String(unix.NFTA_RULE_CHAIN, chain)
	data, encodeErr := attrs.Encode()
	rules, err := c.request(unix.NFT_MSG_GETRULE, netlink.Dump, data)
	return rules, errors.Join(encodeErr, err)
}

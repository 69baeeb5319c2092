package spec

import (
	"net/netip"
	"slices"
)

// MetadataService identifies a cloud's metadata service by a range of addresses and a TCP port.
// Such a service gives the machine's cloud credentials to any local client.
type MetadataService struct {
	Addresses netip.Prefix
	Port      uint16
}

// MetadataServices lists the clouds' metadata services. Each entry covers only one port, because
// the same addresses serve DNS and NTP on other ports, and pods need those services.
var MetadataServices = []MetadataService{
	{netip.MustParsePrefix("169.254.0.0/16"), 80},      // most clouds use 169.254.169.254, and some have more link-local addresses
	{netip.MustParsePrefix("100.100.100.200/32"), 80},  // Alibaba Cloud
	{netip.MustParsePrefix("168.63.129.16/32"), 80},    // Azure's WireServer
	{netip.MustParsePrefix("168.63.129.16/32"), 32526}, // the second HTTP port of Azure's WireServer
	{netip.MustParsePrefix("fd00:ec2::/64"), 80},       // AWS
	{netip.MustParsePrefix("fd20:ce::254/128"), 80},    // Google Cloud
}

// IsMetadata reports whether the destination is one of MetadataServices. The address must have no
// IPv6 zone, and must not be an IPv4-mapped IPv6 address (see netip.Addr.Unmap).
func IsMetadata(ip netip.Addr, port int) bool {
	return slices.ContainsFunc(MetadataServices, func(m MetadataService) bool { return int(m.Port) == port && m.Addresses.Contains(ip) })
}

package spec

// PodNetworkMode is the cluster's setting pod-network. It selects how the packets of pods travel between nodes.
type PodNetworkMode string

const (
	// PodNetworkVXLAN wraps the packets in UDP (RFC 7348), so that the network between the nodes sees only the nodes' addresses.
	PodNetworkVXLAN PodNetworkMode = "vxlan"
	// PodNetworkDirect sends the packets unchanged. All nodes must be on one segment, which must pass the addresses of pods.
	PodNetworkDirect PodNetworkMode = "direct"
)

// TunnelPort is the UDP port at which each node receives the packets of PodNetworkVXLAN. It is not VXLAN's usual port 4789, which a
// hypervisor or another program on the node may use for its own tunnel.
const TunnelPort = 7708

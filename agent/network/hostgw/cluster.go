package hostgw

// Cluster returns the last argument of Set, which may be from an earlier agent process. Do not modify its slices.
func (n *Network) Cluster() Cluster {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.Cluster
}

package agentapi

import (
	"slices"
	"sort"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// handles keeps track of the numbers by which an agent refers to probes and containers in its
// results and usage reports. Such a number is called a handle. A session never reuses a handle.
type handles struct {
	last uint32
	pods []handleRange // sorted by handleRange.first
}

// handleRange contains the consecutive numbers that identify the probes of one pod. Each container
// gets one number per kind of probe, whether or not it has such a probe.
type handleRange struct {
	first      uint32
	uid        string
	epoch      int64
	containers []string
	probes     []probes.Handle
}

// declare allocates consecutive numbers that identify a pod's probes in this session, and returns
// the first number.
func (h *handles) declare(p *fleet.Pod, table *probes.Table) uint32 {
	of := handleRange{first: h.last + 1, uid: p.UID, epoch: p.Epoch}
	for _, c := range p.Spec.AllContainers() {
		of.containers = append(of.containers, c.Name)
		of.probes = slices.Grow(of.probes, len(spec.ProbeKinds))
		for _, kind := range spec.ProbeKinds {
			of.probes = append(of.probes,
				table.Handle(probes.Key{ProbeID: spec.ProbeID{PodUID: p.UID, Container: c.Name, Kind: kind}, Epoch: p.Epoch}))
		}
	}
	h.last += uint32(len(of.probes)) //nolint:gosec // a pod has few probes
	h.pods = append(h.pods, of)
	return of.first
}

func (h *handles) undeclare(uid string, epoch int64) {
	h.pods = slices.DeleteFunc(h.pods, func(d handleRange) bool { return d.uid == uid && d.epoch == epoch })
}

// find returns the range that contains a handle, and the handle's offset in that range. The range
// is nil if the handle is unknown. The parameter near may be nil. Otherwise, find checks that range
// first, to avoid a search.
func (h *handles) find(number uint32, near *handleRange) (*handleRange, int) {
	if near == nil || number < near.first || number-near.first >= uint32(len(near.probes)) { //nolint:gosec // a pod has few probes
		i := sort.Search(len(h.pods), func(i int) bool { return h.pods[i].first > number }) - 1
		if i < 0 || number-h.pods[i].first >= uint32(len(h.pods[i].probes)) { //nolint:gosec // a pod has few probes
			return nil, 0
		}
		near = &h.pods[i]
	}
	return near, int(number - near.first)
}

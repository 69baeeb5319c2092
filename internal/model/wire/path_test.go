package wire

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestPathIsCheckedAndBounded(t *testing.T) {
	now := time.Now()
	report := func(change func(*spec.Path)) []spec.VoteReport {
		path := &spec.Path{Time: now.Add(time.Hour), Address: "10.0.0.1"}
		for i := range spec.MaxPathHops {
			path.Hops = append(path.Hops, spec.PathHop{TTL: int32(i + 1)})
		}
		change(path)
		return []spec.VoteReport{{Vote: spec.VoteMissing, Path: path}}
	}
	valid := report(func(*spec.Path) {})
	pb := VoteRequestToProto(nil, valid, now)
	if _, got, err := VoteRequestFromProto(pb, now); err != nil || got[0].Path.Time.After(now) {
		t.Errorf("got %+v, %v", got, err)
	}
	if rtt := pb.GetTrials()[0].GetPath().GetHops()[0].GetRtt(); rtt != nil {
		t.Errorf("a silent hop has the rtt %v", rtt)
	}
	if _, _, err := VoteRequestFromProto(VoteRequestToProto(valid, nil, now), now); err == nil {
		t.Error("a vote without an attempt was accepted")
	}
	for name, change := range map[string]func(*spec.Path){
		"no time":          func(p *spec.Path) { p.Time = time.Time{} },
		"no address":       func(p *spec.Path) { p.Address = "" },
		"no hops":          func(p *spec.Path) { p.Hops = nil },
		"31 hops":          func(p *spec.Path) { p.Hops = append(p.Hops, spec.PathHop{TTL: 31}) },
		"wrong ttl":        func(p *spec.Path) { p.Hops[3].TTL = 1 },
		"name as hop":      func(p *spec.Path) { p.Hops[0].Address = "router.test" },
		"control in zone":  func(p *spec.Path) { p.Hops[0].Address = "fe80::1%\x1b[2J" },
		"negative rtt":     func(p *spec.Path) { p.Hops[0].RTT = -1 },
		"long rtt":         func(p *spec.Path) { p.Hops[0].RTT = time.Hour },
		"hops and message": func(p *spec.Path) { p.Message = "no" },
		"long message":     func(p *spec.Path) { p.Hops, p.Message = nil, strings.Repeat("x", spec.MaxCheckMessage+1) },
		"two lines":        func(p *spec.Path) { p.Hops, p.Message = nil, "a\nb" },
	} {
		if _, _, err := VoteRequestFromProto(VoteRequestToProto(nil, report(change), now), now); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

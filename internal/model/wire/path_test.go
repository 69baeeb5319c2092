package wire

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

func TestPathIsCheckedAndBounded(t *testing.T) {
	now := time.Now()
	report := func(change func(*check.Path)) []check.VoteReport {
		path := &check.Path{Time: now.Add(time.Hour), Address: "10.0.0.1"}
		for i := range check.MaxPathHops {
			path.Hops = append(path.Hops, check.PathHop{TTL: int32(i + 1)})
		}
		change(path)
		return []check.VoteReport{{Vote: check.VoteMissing, Path: path}}
	}
	valid := report(func(*check.Path) {})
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
	for name, change := range map[string]func(*check.Path){
		"no time":          func(p *check.Path) { p.Time = time.Time{} },
		"no address":       func(p *check.Path) { p.Address = "" },
		"no hops":          func(p *check.Path) { p.Hops = nil },
		"31 hops":          func(p *check.Path) { p.Hops = append(p.Hops, check.PathHop{TTL: 31}) },
		"wrong ttl":        func(p *check.Path) { p.Hops[3].TTL = 1 },
		"name as hop":      func(p *check.Path) { p.Hops[0].Address = "router.test" },
		"control in zone":  func(p *check.Path) { p.Hops[0].Address = "fe80::1%\x1b[2J" },
		"negative rtt":     func(p *check.Path) { p.Hops[0].RTT = -1 },
		"long rtt":         func(p *check.Path) { p.Hops[0].RTT = time.Hour },
		"hops and message": func(p *check.Path) { p.Message = "no" },
		"long message":     func(p *check.Path) { p.Hops, p.Message = nil, strings.Repeat("x", check.MaxMessage+1) },
		"two lines":        func(p *check.Path) { p.Hops, p.Message = nil, "a\nb" },
	} {
		if _, _, err := VoteRequestFromProto(VoteRequestToProto(nil, report(change), now), now); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

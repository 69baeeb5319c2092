package peers

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/wake"
)

// maxProblems limits the problems in the response to a heartbeat, and maxProblemText each of their
// texts, in bytes.
const maxProblems, maxProblemText = 50, 1000

// ownProblems returns the result of Deps.Problems, for the response to a heartbeat.
func (p *Peers) ownProblems() (list []*musterv1.Problem) {
	if p.deps.Problems == nil {
		return nil
	}
	all := p.deps.Problems()
	for _, own := range all[:min(len(all), maxProblems)] {
		list = append(list, &musterv1.Problem{
			Name: own.Name, Subject: own.Subject, Severity: own.Severity.String(), Coordinator: own.Coordinator,
			Summary: excerpt.Truncate(excerpt.OneLine(own.Summary), maxProblemText),
			Remedy:  excerpt.Truncate(excerpt.OneLine(own.Remedy), maxProblemText),
		})
	}
	return list
}

// Problems returns the problems of all coordinators, including this one. An unreachable coordinator
// keeps those of its last answer, because its silence does not show that they have ended.
func (f *Followers) Problems(caExpiry time.Time) []problems.Problem {
	lists := [][]problems.Problem{
		problems.FromTexts(problems.ClockOffset, problems.Info, f.clockWarnings()...),
		problems.FromTexts(problems.TooFarAway, problems.Info, f.distanceWarnings()...),
	}
	for _, s := range f.statuses() {
		if s.self {
			s.HeartbeatResponse = f.describeSelf()
		}
		lists = append(lists, s.problems(caExpiry))
	}
	return problems.Merge(lists...)
}

func (s status) problems(caExpiry time.Time) (list []problems.Problem) {
	for _, p := range s.GetProblems() {
		// The reachable coordinators have newer knowledge about what all of them share.
		if !s.reachable && p.GetCoordinator() == "" {
			continue
		}
		list = append(list, problems.Problem{
			Name: p.GetName(), Subject: p.GetSubject(), Severity: problems.ParseSeverity(p.GetSeverity()),
			Summary: p.GetSummary(), Remedy: p.GetRemedy(), Coordinator: p.GetCoordinator(),
		})
	}
	// The next two problems have fields of their own, which version 0.1.0 also sends.
	if s.GetDiskFull() {
		list = append(list, problems.Problem{
			Name: problems.StoreAlmostFull, Severity: problems.Critical, Coordinator: s.Name, Cause: problems.StoreReadOnly,
			Summary: "coordinator " + s.Name + " has a full disk", Remedy: "free some space for its data directory",
		})
	}
	// No certificate outlives the CA. A renewal can't help then, and the CA is a problem itself.
	expiry := s.GetCertificateExpiry().AsTime()
	renewable := s.GetCertificateExpiry() != nil && s.reachable && !expiry.Equal(caExpiry)
	if renewable && time.Until(expiry) < problems.RenewalNotice {
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Coordinator: s.Name,
			Summary: fmt.Sprintf("coordinator %s has not renewed its certificate, which %s", s.Name, problems.Expiry(expiry, time.Now())),
			Remedy:  "its log has the cause",
		})
	}
	return list
}

// FindSlowDisks asks all coordinators about their disks while there is no leader, so that the error
// of Leader can name the slow ones. It returns when ctx ends.
func (p *Peers) FindSlowDisks(ctx context.Context) error {
	for ctx.Err() == nil {
		state, changed := p.State()
		if state.GetTerm() != "" {
			p.setSlowDisks(nil)
			wake.Wait(ctx, changed)
		} else {
			p.setSlowDisks(p.askForSlowDisks(ctx))
		}
		// Most elections end within this time, and need no explanation.
		wake.Sleep(ctx, electionTime/2)
	}
	return nil
}

func (p *Peers) setSlowDisks(summaries []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slowDisks = summaries
}

func (p *Peers) askForSlowDisks(ctx context.Context) (summaries []string) {
	all := p.ownProblems()
	var mu sync.Mutex
	var asking sync.WaitGroup
	p.ask(ctx, &asking, &peerv1.HeartbeatRequest{}, func(resp *peerv1.HeartbeatResponse) {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, resp.GetProblems()...)
	})
	asking.Wait()
	for _, problem := range all {
		if problem.GetName() == problems.StoreDiskSlow {
			summaries = append(summaries, problem.GetSummary())
		}
	}
	slices.Sort(summaries)
	return summaries
}

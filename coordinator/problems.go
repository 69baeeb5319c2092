package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// localInterval is the pause between two calls of a source of localProblems.
const localInterval = 2 * time.Second

// problems returns the list of muster's own problems. The rules for alerts read it every 2 s, so
// each source must be cheap. api.API.Problems adds the entries that are costly to find, and that no
// alert needs. It takes up to 2 s while the store hangs, and is safe for concurrent use.
func (t *term) problems(ctx context.Context) []problems.Problem {
	groups, _ := t.leader.Split()
	return slices.Concat(
		t.storeProblems(ctx),
		t.followers.Problems(t.authority.CA().NotAfter),
		t.authority.Problems(),
		t.pages.Problems(time.Now()),
		t.leader.Problems(),
		t.checkLimitProblems(),
		rangeProblems(t.cache.View(), t.settings.PodCIDR, t.settings.ServiceCIDR),
		nodeDiskProblems(t.cache.View()),
		secretProblems(t.cache.View()),
		t.settingsProblems(),
		t.urlProblems(),
		problems.FromTexts(problems.LeaderFlapping, problems.Critical, t.facts.Warnings()...),
		problems.FromTexts(problems.NodePartitioned, problems.Critical, groups),
		problems.FromTexts(problems.RestorePending, problems.Info, t.restoreNotice()),
	)
}

// storeProblems reports a store that accepts no writes, or is almost full.
func (t *term) storeProblems(ctx context.Context) (list []problems.Problem) {
	err := t.db.Writable(ctx)
	if t.cfg.Etcd == nil {
		err = cmp.Or(err, t.alive.checkDisk())
	}
	if errors.Is(err, store.ErrFull) {
		err = fmt.Errorf("%w; free some disk space, or delete objects", err)
	}
	if err != nil {
		list = append(list, problems.Problem{
			Name: problems.StoreReadOnly.Name, Subject: problems.StoreReadOnly.Subject, Severity: problems.Critical,
			Summary: "the store accepts no writes", Remedy: err.Error(),
		})
	}
	if share := t.db.UsedShare(); share > problems.FullShare {
		list = append(list, problems.Problem{
			Name: problems.StoreAlmostFull, Cause: problems.StoreReadOnly, Summary: "the store is almost full",
			Remedy: fmt.Sprintf("it uses %.0f%% of its quota, so delete objects that you don't need", 100*share),
		})
	}
	return list
}

// secretProblems reports that the leader's key does not decrypt all Secrets.
func secretProblems(view *store.View) []problems.Problem {
	for secret := range store.AllOf[*spec.Secret](view, store.Secrets) {
		if secret.Unreadable != "" {
			return []problems.Problem{{
				Name: problems.SecretsUnreadable, Summary: "some Secrets can't be read",
				Remedy: `check secrets.key; "muster get secrets -A" names them`,
			}}
		}
	}
	return nil
}

// localProblems has the problems that only this coordinator can see, such as those of its files.
// The leader gets them in the responses to its heartbeats, so they arrive even if the store fails.
// It is safe for concurrent use.
type localProblems struct {
	spawn func(...func(context.Context) error)

	mu sync.Mutex
	// latest has the last result of each source.
	latest [][]problems.Problem
}

// add polls a source until the coordinator stops. Each source has its own goroutine, so a hanging
// disk delays neither the other sources nor a heartbeat.
func (l *localProblems) add(source func() []problems.Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()
	index := len(l.latest)
	l.latest = append(l.latest, nil)
	l.spawn(func(ctx context.Context) error {
		for ctx.Err() == nil {
			found := source()
			l.mu.Lock()
			l.latest[index] = found
			l.mu.Unlock()
			wake.Sleep(ctx, localInterval)
		}
		return nil
	})
}

// list returns the latest problems of all sources, the most severe first.
func (l *localProblems) list() []problems.Problem {
	l.mu.Lock()
	defer l.mu.Unlock()
	return problems.Merge(l.latest...)
}

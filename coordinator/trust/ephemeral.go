package trust

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

// rejoinPause is how long an ephemeral token can't take a name after another join. The first
// machine needs that time to connect.
const rejoinPause = 10 * time.Second

// ReleaseNamesWith sets the function that deletes an ephemeral node, so that a new machine can take
// its name. The function returns once the cache shows the deletion, or fails with the reason why
// the node must stay. Call ReleaseNamesWith before serving requests.
func (a *Authority) ReleaseNamesWith(release func(ctx context.Context, node string) error) {
	a.releaseName = release
}

// EphemeralToken returns the ID of the ephemeral token with which a node has joined, or "" if none
// is known.
func EphemeralToken(v *store.View, node string) string {
	r, _ := parseNode(v.Lookup(nodeKey(node))) // a damaged record names no token
	return r.Token
}

// deletePredecessor deletes the ephemeral node that has the joiner's name, if the token is for
// ephemeral nodes. It returns ErrNodeExists if that node must stay. The new machine then starts as
// a new node, and inherits no pod, label or pod range.
func (a *Authority) deletePredecessor(ctx context.Context, j *joiner) error {
	view := a.users.view()
	info, ok := view.NodeInfo(j.name)
	if !ok || !info.Ephemeral || info.Outpost || j.role != identity.RoleNode {
		return nil
	}
	return a.updateToken(ctx, j.tokenID, func(token *tokenRecord, _ *store.Txn) (write bool, err error) {
		if err := a.checkToken(token, j.secret); err != nil {
			return false, err
		}
		if !token.Ephemeral || token.Role != identity.RoleNode {
			return false, nil
		}
		r, err := parseNode(view.Lookup(nodeKey(j.name)))
		if err != nil {
			return false, err
		}
		if j.revoked && !r.isRevocation() {
			return false, errSuccessor
		}
		if err := a.releaseName(ctx, j.name); err != nil {
			return false, fmt.Errorf("%w: %s", ErrNodeExists, err.Error())
		}
		return false, nil
	})
}

// errSuccessor refuses a machine that has lost its name to another one. Otherwise the two would
// take the name from each other at each reboot.
var errSuccessor = fmt.Errorf("%w: another machine has taken the name, so this one waits until that node is deleted", ErrNodeExists)

// checkEphemeralJoin returns ErrNodeExists unless an ephemeral token may have the joiner's name. r
// is the record of that name, and exists says whether its node exists.
func (a *Authority) checkEphemeralJoin(ctx context.Context, j *joiner, token *tokenRecord, r nodeRecord, exists bool, t *store.Txn) error {
	isNode := j.role == identity.RoleNode
	// An outpost is less trusted, so rejoinPause also limits the writes that its retries cause.
	isRetry := isNode && bytes.Equal(r.KeyHash, j.keyHash)
	heldByOther := r.Series != 0 && !r.isRevocation() && !isRetry
	// With other labels, the new outpost would gain the labels of the old one.
	mayReplace := !isNode && r.Ephemeral && maps.Equal(token.Labels, r.Labels)
	switch {
	case exists && !mayReplace:
		return nameInUse(j.name)
	case r.Deleted != j.deleted:
		// The token would count the node under a wrong entry, and free that entry too early.
		return fmt.Errorf("%w: it is being deleted", ErrNodeExists)
	case heldByOther && a.now().Sub(r.joinTime()).Abs() < rejoinPause:
		return fmt.Errorf("%w: it has just joined", ErrNodeExists)
	case heldByOther && r.Ephemeral && isNode && j.revoked:
		return errSuccessor
	case exists:
		return a.requireUnreachableOutpost(ctx, j.name, t)
	}
	return nil
}

// requireUnreachableOutpost returns ErrNodeExists unless the node is an outpost whose stored status
// is Unreachable. It adds a condition to t, so that t fails if that status changes. The list of
// connected agents can't replace the stored status, because the list is empty just after a leader
// change.
func (a *Authority) requireUnreachableOutpost(ctx context.Context, node string, t *store.Txn) error {
	if info, ok := a.users.view().NodeInfo(node); !ok || !info.Outpost {
		return nameInUse(node)
	}
	rec, err := a.store.Get(ctx, store.Key{Family: store.NodeStatus, Name: node})
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	if status, ok := rec.Value.(*spec.NodeStatus); !ok || status.Verdict != spec.VerdictUnreachable {
		return fmt.Errorf("%w: this outpost can replace it when it is Unreachable", ErrNodeExists)
	}
	t.If = append(t.If, store.Cond{Key: rec.Key, Revision: rec.Revision})
	return nil
}

// occupants maps each entry that a node can have in tokenRecord.Users of an ephemeral token to the
// ID of the node's token. The ID is empty if version 0.1.0 has written the node's record.
type occupants map[string]string

// occupantsIn finds the occupants among the records of the family store.Config.
func occupantsIn(records iter.Seq[*store.Record]) occupants {
	all := occupants{}
	for rec := range records {
		name, ok := NodeOf(rec.Key)
		if !ok {
			continue
		}
		// A damaged record revokes the node's certificates, so it occupies nothing.
		if r, err := parseNode(rec); err == nil && r.Ephemeral {
			for _, role := range []identity.Role{identity.RoleNode, identity.RoleOutpost} {
				all[useEntry(nodeClient(role, name, r.Deleted), nil)] = r.Token
			}
		}
	}
	return all
}

// freeUses gives an ephemeral token the uses of its deleted nodes back. A deletion does not write
// the token, so it never conflicts with the joins of other machines.
func (o occupants) freeUses(id string, token *tokenRecord) {
	token.Users = slices.DeleteFunc(token.Users, func(entry string) bool {
		owner, exists := o[entry]
		hasOtherToken := owner != "" && owner != id
		return !exists || hasOtherToken
	})
}

// readOccupants returns occupants that include each join with the token. It prefers the cache,
// because the machines that wait for a free use retry often.
func (a *Authority) readOccupants(ctx context.Context, id string, token *tokenRecord) (occupants, error) {
	view := a.users.view()
	var cached tokenRecord
	if err := view.Lookup(tokenKey(id)).DecodeJSON(&cached); err == nil && cached.Joins == token.Joins {
		return occupantsIn(view.All(store.Config)), nil
	}
	recs, _, err := a.store.List(ctx, store.Config)
	return occupantsIn(eachRecord(recs)), err
}

func eachRecord(recs []store.Record) iter.Seq[*store.Record] {
	return func(yield func(*store.Record) bool) {
		for i := range recs {
			if !yield(&recs[i]) {
				return
			}
		}
	}
}

// TokensToReplace returns the sorted IDs of the valid ephemeral tokens that stop working at the end
// of the current CA rotation, or else of the next one.
func (a *Authority) TokensToReplace() (ids []string) {
	for rec := range a.users.view().All(store.Config) {
		id, r, err := parseToken(*rec)
		if err != nil || r == nil {
			continue
		}
		isOfOldestCA := r.CA == a.step/2
		if r.Ephemeral && isOfOldestCA && !r.Revoked && a.now().Before(r.Expires) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

package trust

import (
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
)

// Errors about the certificates of nodes.
var (
	// ErrNodeExists means that a machine tried to join under the name of an existing node.
	ErrNodeExists = errors.New("a node with this name already exists")
	// ErrRevoked means that a certificate is revoked, because its node was deleted or has joined
	// again.
	ErrRevoked = errors.New("its certificate was revoked by the deletion of the node, or by another machine that joined under this name")
)

const nodePrefix = "node."

func nodeKey(node string) store.Key { return store.Key{Family: store.Config, Name: nodePrefix + node} }

// NodeOf returns the node's name if k is the key of a "node.NAME" record.
func NodeOf(k store.Key) (node string, ok bool) {
	if k.Family != store.Config {
		return "", false
	}
	return strings.CutPrefix(k.Name, nodePrefix)
}

// nodeRecord determines which certificates of a node are revoked. It is stored under the key
// "node.NAME".
//
// Each node certificate contains a series number, and is revoked if that number is lower than
// Series. Series increases when the node joins or is deleted.
type nodeRecord struct {
	Series int64 `json:"series"`
	// Expires is the time by which all certificates of a deleted node will have expired. It is zero
	// while a node with this name exists.
	Expires time.Time `json:"expires,omitzero"`
	// CA tells which of the cluster's CAs has signed the certificate that the node uses. The first
	// CA is 0, and each rotation adds 1.
	CA int `json:"ca,omitempty"`
	// Deleted is the value that Series got when a node with this name was last deleted. It is zero
	// if that has never happened.
	Deleted int64 `json:"deleted,omitempty"`
	// Labels has the labels of the node's join token. Only the tokens of outposts (agents that only
	// probe checks) have labels.
	Labels map[string]string `json:"labels,omitempty"`
	// Ephemeral is true if the node has joined with an ephemeral token, and is not revoked.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Token is the ID of that token.
	Token string `json:"token,omitempty"`
	// KeyHash is SHA-256 of the public key with which an ephemeral node has joined. It tells a
	// retry from the join of another machine.
	KeyHash []byte `json:"key_hash,omitempty"`
}

// isRevocation reports whether no valid certificate has the node's name.
func (r nodeRecord) isRevocation() bool { return !r.Expires.IsZero() }

// joinTime returns when the node has joined, unless r is a revocation.
func (r nodeRecord) joinTime() time.Time { return time.UnixMilli(r.Series) }

// revocation returns the record that revokes all certificates of the node.
func (r nodeRecord) revocation(now time.Time) nodeRecord {
	series := nextSeries(r.Series, now)
	return nodeRecord{Series: series, Deleted: series, Expires: now.Add(nodeLife), Token: r.Token}
}

// nextSeries returns a series number that is higher than the given one. Each certificate contains
// such a number, so storing the result revokes the existing certificates of a node or user. The
// result is at least the current time in milliseconds. It therefore increases even if the previous
// number is no longer stored.
func nextSeries(series int64, now time.Time) int64 { return max(series+1, now.UnixMilli()) }

func (r nodeRecord) write(node string) store.Write {
	return store.Write{Key: nodeKey(node), Value: store.EncodeJSON(r)}
}

// parseNode decodes the record, which may be nil.
func parseNode(rec *store.Record) (r nodeRecord, err error) {
	err = rec.DecodeJSON(&r)
	return r, err
}

// Revocation returns a write that revokes all certificates of a node. Add it to the transaction
// that deletes the node.
func Revocation(v *store.View, node string, now time.Time) (store.Write, error) {
	r, err := parseNode(v.Lookup(nodeKey(node)))
	if err != nil {
		return store.Write{}, err
	}
	return r.revocation(now).write(node), nil
}

// Follow sets the source of the revoked certificates. Call it before serving requests.
func (a *Authority) Follow(users *Users) { a.users = users }

// CheckRevoked returns an error if the certificate of p is revoked. The error is ErrRevoked for a
// node, and identity.ErrRevoked for a user.
// It also returns an error if p is the user of an API token that has ended.
func (u *Users) CheckRevoked(p identity.Principal) error {
	if p.Kind != identity.KindNode {
		return u.check(p)
	}
	series, err := u.nodeSeries(p.Name)
	if err == nil && p.Series < series {
		err = revoked(p)
	}
	return err
}

// seriesCache has the values of nodeRecord.Series that were read from one view of the store.
type seriesCache struct {
	// view has only the family store.Config, so that the cache keeps no other old records in
	// memory.
	view *store.View
	// byNode maps a node's name to an int64.
	byNode sync.Map
}

// nodeSeries returns the lowest valid series of a node's certificates. A follower asks for it with
// each renewal, so it is cached.
func (u *Users) nodeSeries(node string) (int64, error) {
	view := u.view()
	cache := u.latestSeries.Load()
	if cache == nil || !view.SameIn(cache.view, store.Config) {
		cache = &seriesCache{view: view.Only(store.Config)}
		u.latestSeries.Store(cache)
	}
	if series, ok := cache.byNode.Load(node); ok {
		return series.(int64), nil
	}
	r, err := parseNode(view.Lookup(nodeKey(node)))
	if err != nil {
		return 0, err
	}
	cache.byNode.Store(node, r.Series)
	return r.Series, nil
}

func revoked(node identity.Principal) error {
	if node.Ephemeral {
		return fmt.Errorf("node %s: %w", node.Name, ErrRevoked)
	}
	return fmt.Errorf("node %s: %w: to join again, pass its agent a new token", node.Name, ErrRevoked)
}

// VerifyConnection rejects a connection whose certificate is revoked. Call it for each request,
// because a certificate may be revoked while its connection is open.
func (a *Authority) VerifyConnection(s tls.ConnectionState) error {
	p, err := identity.FromTLS(&s)
	if err != nil {
		return nil //nolint:nilerr // Allow handles callers without a certificate
	}
	return a.users.CheckRevoked(p)
}

// readNode reads the nodeRecord, which determines which of the node's certificates are revoked. It
// also reports whether the node itself exists.
func (a *Authority) readNode(ctx context.Context, name string) (r nodeRecord, revision int64, exists bool, err error) {
	for _, k := range nodeObjects(name) {
		switch _, err := a.store.Get(ctx, k); {
		case err == nil:
			exists = true
		case !errors.Is(err, store.ErrNotFound):
			return r, 0, false, fmt.Errorf("read %s: %w", k, err)
		}
	}
	rec, err := a.store.Get(ctx, nodeKey(name))
	if errors.Is(err, store.ErrNotFound) {
		return r, 0, exists, nil
	}
	if err != nil {
		return r, 0, false, fmt.Errorf("read %s: %w", nodeKey(name), err)
	}
	r, err = parseNode(&rec)
	return r, rec.Revision, exists, err
}

// TokenLabels returns the labels of the token with which the node has joined. Only the tokens of
// outposts (agents that only probe checks) have labels.
func (a *Authority) TokenLabels(ctx context.Context, node string) (map[string]string, error) {
	r, _, _, err := a.readNode(ctx, node)
	return r.Labels, err
}

// nodeObjects returns the store keys of a Node object and of its node info. The node exists if at
// least one of them is stored.
func nodeObjects(name string) []store.Key {
	return []store.Key{{Family: store.Nodes, Name: name}, {Family: store.NodeInfo, Name: name}}
}

// nodeIsAbsent returns the conditions that a node does not exist.
func nodeIsAbsent(name string) (conditions []store.Cond) {
	for _, k := range nodeObjects(name) {
		conditions = append(conditions, store.Cond{Key: k})
	}
	return conditions
}

func nameInUse(node string) error {
	return fmt.Errorf("%w: to replace it, run \"muster delete node %s\"; otherwise choose another name", ErrNodeExists, node)
}

// startSeries adds a write to t that increases the series number of the node's certificates. This
// revokes all older certificates of the node. startSeries returns the new number, or ErrNodeExists
// if the node name is in use. If a node has missed a rotation of the CA, it has no valid
// certificate left. Its name then counts as free, so that the node can join again.
func (a *Authority) startSeries(ctx context.Context, j *joiner, token *tokenRecord, t *store.Txn) (series int64, err error) {
	r, revision, exists, err := a.readNode(ctx, j.name)
	if err != nil {
		return 0, err
	}
	missedRotation := !a.Rotating() && r.CA != a.generation()
	switch {
	case token.Ephemeral:
		if err := a.checkEphemeralJoin(ctx, j, token, r, exists, t); err != nil {
			return 0, err
		}
	case exists && !missedRotation:
		return 0, nameInUse(j.name)
	}
	// If the node joins again after it has missed a CA rotation, keep the old CA in its record for
	// now. The response to this join may be lost.
	// The record then still shows the missed rotation, so the node can join once more.
	next := nodeRecord{Series: nextSeries(r.Series, a.now()), CA: r.CA, Deleted: r.Deleted, Labels: token.Labels, Ephemeral: token.Ephemeral}
	if token.Ephemeral {
		next.Token = j.tokenID
		next.KeyHash = j.keyHash
	}
	if !exists || token.Ephemeral {
		next.CA = a.generation()
	}
	if !exists {
		t.If = append(t.If, nodeIsAbsent(j.name)...)
	}
	w := next.write(j.name)
	t.If = append(t.If, store.Cond{Key: w.Key, Revision: revision})
	t.Then = append(t.Then, w)
	return next.Series, nil
}

// Readmit replaces a node's expired certificate without a token. csr must be signed with the key of
// the old certificate. The node must still exist, and the old certificate must not be revoked.
func (a *Authority) Readmit(ctx context.Context, node string, old, csr []byte) (cert, ca []byte, err error) {
	req, err := parseCSR(csr)
	if err != nil {
		return nil, nil, err
	}
	was, err := x509.ParseCertificate(old)
	if err != nil || !a.trusts(func(ca *x509.Certificate) bool { return was.CheckSignatureFrom(ca) == nil }) {
		return nil, nil, fmt.Errorf("%w: the old certificate was not issued by this cluster", ErrRequest)
	}
	p, err := identity.FromCertificate(was)
	key, ok := was.PublicKey.(*ecdsa.PublicKey)
	if err != nil || p.Kind != identity.KindNode || p.Name != node || !ok || !key.Equal(req.PublicKey) {
		return nil, nil, fmt.Errorf("%w: not signed with the key of a certificate of node %.80q", ErrRequest, node)
	}
	r, _, exists, err := a.readNode(ctx, node)
	if err != nil {
		return nil, nil, err
	}
	if !exists || p.Series < r.Series {
		return nil, nil, revoked(p)
	}
	a.users.renewals.noteRequest(node, a.now())
	cert, err = a.signNode(p, req)
	return cert, a.chain(), err
}

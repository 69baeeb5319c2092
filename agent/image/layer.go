package image

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"slices"

	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

// layer is an unpacked image layer in the directory layers/. Its unpacked content depends on the
// layers below it. It is therefore identified by its chain ID, a hash of this layer and all lower
// layers. Store.mu protects the fields.
type layer struct {
	ChainID string `json:"ChainID"`
	// Name is the layer's directory in layers/. It is set once, when the layer is unpacked.
	Name string `json:"Name"`
	// SizeBytes is the unpacked size. It is set together with Name.
	SizeBytes int64 `json:"SizeBytes"`
	// Access restricts which image pulls may reuse the layer, by pull secret or repository. It is
	// empty until the layer is unpacked.
	Access access `json:"Access"`

	// refs counts the references to the layer. Each image and each running pull that needs the
	// layer has one. An entry in Store.keptLayers also has one.
	refs int
	// unpacking is a lock that is held while the layer is being unpacked. It is a channel so that
	// waiting can be cancelled.
	unpacking chan struct{}
}

func digestOf(data []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(data)) }

func topFirst(layers []*layer) []string {
	var names []string
	for _, l := range slices.Backward(layers) {
		names = append(names, l.Name)
	}
	return names
}

// retainLocked returns the known layer with the same ChainID as l, and increments its reference
// count. If there is no such layer, it first adds l to s.layers.
func (s *Store) retainLocked(l *layer) *layer {
	if s.layers[l.ChainID] == nil {
		l.unpacking = make(chan struct{}, 1)
		s.layers[l.ChainID] = l
	}
	l = s.layers[l.ChainID]
	l.refs++
	return l
}

// retainChain adds a reference to each layer of an image and returns the layers, which may not be
// unpacked yet. The caller must release them.
func (s *Store) retainChain(diffIDs []string) []*layer {
	s.mu.Lock()
	defer s.mu.Unlock()
	var layers []*layer
	chainID := ""
	for _, diffID := range diffIDs {
		// In the OCI specification, the lowest layer's chain ID is simply its diff ID (the digest
		// of its content). This code hashes that diff ID once more. Otherwise, an attacker could
		// craft one layer whose diff ID equals the chain ID of a stack of other layers.
		chainID = digestOf([]byte(chainID + " " + diffID))
		layers = append(layers, s.retainLocked(&layer{ChainID: chainID}))
	}
	return layers
}

// release drops one reference to each layer. It deletes the layers that have no references left.
func (s *Store) release(layers []*layer) (freedBytes int64) {
	var unused []string
	s.mu.Lock()
	for _, l := range layers {
		l.refs--
		if l.refs > 0 {
			continue
		}
		delete(s.layers, l.ChainID)
		if l.Name != "" {
			unused = append(unused, l.Name)
			freedBytes += l.SizeBytes
		}
	}
	s.mu.Unlock()
	s.deleteFiles(unused...)
	return freedBytes
}

func (s *Store) canReuse(l *layer, keys access) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return l.Access.allows(keys)
}

// unpackTop unpacks the last layer in chain. It adds the given access keys to layer.Access, so that
// later pulls with these keys can reuse the layer.
//
// The layer may already be stored, while layer.Access does not allow the given keys. The caller
// must then prove that it has the layer's content. So unpackTop unpacks blob to verify its digest,
// and discards the new copy.
func (s *Store) unpackTop(ctx context.Context, chain []*layer, blob unpack.Blob, diffID string, keys access) error {
	lower, l := chain[:len(chain)-1], chain[len(chain)-1]
	select {
	case l.unpacking <- struct{}{}:
		defer func() { <-l.unpacking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if s.canReuse(l, keys) {
		return nil
	}
	name := s.newName()
	work := name + ".work"
	size, err := unpack.Apply(ctx, s.layersDir, topFirst(lower), unpack.Layer{Name: name, Work: work, Blob: blob, DiffID: diffID})
	s.deleteFiles(work)
	if err != nil || l.Name != "" {
		s.deleteFiles(name)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.Name == "" {
		l.Name, l.SizeBytes = name, size
	}
	l.Access = l.Access.with(keys)
	return nil
}

// tempFile returns a file without a name, which disappears when it is closed or the process dies.
func (s *Store) tempFile() (*os.File, error) {
	f, err := os.CreateTemp(s.layersDir, ".blob")
	if err == nil {
		os.Remove(f.Name())
	}
	return f, err
}

// deleteFiles deletes the named files and directories in layers/. If a deletion fails, the agent
// tries again at its next start.
func (s *Store) deleteFiles(names ...string) {
	for _, name := range names {
		if err := dirtree.RemoveAll(s.path(name)); err != nil {
			s.cfg.Log.Warn("cannot delete image files", "err", err)
		}
	}
}

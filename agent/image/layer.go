package image

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"slices"

	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/dirtree"
)

// layer is an unpacked image layer in layers/. It is identified by its chain ID, which also covers the lower layers, because they
// affect its content. Store.mu guards the fields.
type layer struct {
	ChainID string
	// Name and SizeBytes are set once, when the layer is unpacked. Access is empty until then.
	Name      string
	SizeBytes int64
	Access    access

	// refs counts the images and the running pulls that need the layer.
	refs int
	// unpacking is a lock that is held while the layer is unpacked. It is a channel so that waiting can be cancelled.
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

// retainLocked adds a reference to the stored layer that has the same chain ID as l. If there is no such layer, it stores l.
func (s *Store) retainLocked(l *layer) *layer {
	if s.layers[l.ChainID] == nil {
		l.unpacking = make(chan struct{}, 1)
		s.layers[l.ChainID] = l
	}
	l = s.layers[l.ChainID]
	l.refs++
	return l
}

// retainChain adds a reference to each layer of an image and returns the layers, which may not be unpacked yet. The caller must
// release them.
func (s *Store) retainChain(diffIDs []string) []*layer {
	s.mu.Lock()
	defer s.mu.Unlock()
	var layers []*layer
	chainID := ""
	for _, diffID := range diffIDs {
		// Unlike the OCI specification, hash the lowest layer's ID too. Otherwise a crafted diff ID could equal the ID of a longer chain.
		chainID = digestOf([]byte(chainID + " " + diffID))
		layers = append(layers, s.retainLocked(&layer{ChainID: chainID}))
	}
	return layers
}

// release drops a reference to each layer and deletes the unused ones.
func (s *Store) release(layers []*layer) (freedBytes int64) {
	var unused []string
	s.mu.Lock()
	for _, l := range layers {
		if l.refs--; l.refs > 0 {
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

// unpackTop unpacks the last layer of a chain, and adds keys to the layer's access list. If the layer exists but keys give no
// access to it, the blob is unpacked only to verify its content, and the copy is discarded.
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

// deleteFiles deletes entries of layers/. If that fails, they are deleted when the agent next starts.
func (s *Store) deleteFiles(names ...string) {
	for _, name := range names {
		if err := dirtree.RemoveAll(s.path(name)); err != nil {
			s.cfg.Log.Warn("cannot delete image files", "err", err)
		}
	}
}

package image

import "slices"

// access lists who may use a stored image name or layer without contacting a registry. Each element
// is called a key. A key is "*" (everyone) or the ID of a pull secret. For a layer, a key can also
// be a repository name. The list is never modified in place.
//
// Layers need such a list because their digests are not secret. An attacker could publish an image
// that refers to the layers of a private image, and so read those layers on a node that has stored
// them. A pull therefore reuses a stored layer only if the layer's list allows it. Otherwise, the
// layer is downloaded again.
type access []string

const (
	everyone = "*"
	// maxAccessKeys limits the length of an access list. Dropping the oldest key is harmless: a pod
	// that needs this key pulls the image again.
	maxAccessKeys = 64
)

func (a access) allows(keys []string) bool {
	return slices.ContainsFunc(a, func(key string) bool { return key == everyone || slices.Contains(keys, key) })
}

func (a access) with(keys access) access {
	for _, key := range keys {
		if !a.allows([]string{key}) {
			a = append(slices.Clip(a), key)
		}
	}
	return a[max(0, len(a)-maxAccessKeys):]
}

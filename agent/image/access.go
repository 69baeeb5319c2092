package image

import "slices"

// access lists who may use a stored image name or layer without contacting a registry. Its elements are called keys. A key is "*"
// (everyone), the ID of a pull secret, or, for layers only, a repository name. The list is never modified in place.
//
// Layers need such a list because their digests are not secret. An attacker could publish an image that refers to the layers of a
// private image. A pull therefore reuses a stored layer only if it has one of the layer's keys. Otherwise it must download the
// layer.
type access []string

const (
	everyone = "*"
	// maxAccessKeys limits the length of an access list, which grows with each new registry password. Dropping an old entry is
	// harmless: a pod with that password just pulls the image again.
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

package image

import "slices"

// access lists who may use a name or a layer without proof from a registry. A key is everyone, the ID of a pull secret, or (for
// layers) a repository. Values are never changed in place.
//
// Digests are no secret, and any registry can serve a manifest that lists those of a private image. So a pull reuses a layer only
// if it has one of the layer's keys. Otherwise it must deliver the content.
type access []string

const (
	everyone = "*"
	// maxAccessKeys limits the growth caused by rotating passwords. A forgotten key costs one more pull.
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

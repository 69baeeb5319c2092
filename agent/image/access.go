package image

import "slices"

// access is a list of keys. A caller that has one of the keys may use a stored image name or layer without contacting a registry.
// A key is either "*" (everyone) or the ID of a pull secret. For a layer, a key can also be a repository name. An access list is
// never modified in place.
//
// Digests are not secret, so any registry can serve a manifest that lists the layers of a private image. A pull therefore reuses
// a layer only if the pull has one of the layer's keys. Otherwise it must download the layer.
type access []string

const (
	everyone = "*"
	// maxAccessKeys limits the length of an access list, which grows with each new password. Dropping an old key is harmless: a
	// pod that uses the key just pulls the image again.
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

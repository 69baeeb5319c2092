package agentapi

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// sendConfigs sends the ConfigMaps and Secrets that the node's pods use. If full is false, it sends
// only the changes.
func (d *Dispatch) sendConfigs(stream connectStream, s *session, v *store.View, pods []fleet.Pod, full bool) error {
	used := map[spec.ConfigKey]bool{}
	for i := range pods {
		for _, k := range pods[i].Configs() {
			used[k] = true
		}
	}
	var removed []*agentv1.ConfigKey
	for k := range s.sentConfigs {
		if _, _, exists := lookupConfig(v, k); !used[k] || !exists {
			delete(s.sentConfigs, k)
			removed = append(removed, wire.ConfigKeyToProto(k))
		}
	}
	var changed []spec.ConfigKey
	for k := range used {
		if _, revision, ok := lookupConfig(v, k); ok && s.sentConfigs[k] != revision {
			s.sentConfigs[k] = revision
			changed = append(changed, k)
		}
	}
	if !full && len(changed)+len(removed) == 0 {
		return nil
	}
	digest := wire.Digest("", d.origin)
	for k, revision := range s.sentConfigs {
		digest ^= wire.Digest(k.String(), revision)
	}
	if digest == s.known.GetConfigs() {
		full, changed = false, nil
	}
	slices.SortFunc(changed, func(a, b spec.ConfigKey) int { return cmp.Compare(a.String(), b.String()) })
	convert := func(k spec.ConfigKey) *agentv1.ConfigObject {
		values, _, _ := lookupConfig(v, k)
		return &agentv1.ConfigObject{Key: wire.ConfigKeyToProto(k), Data: values()}
	}
	return wire.SendChunks(changed, removed, convert, func(chunk []*agentv1.ConfigObject, removed []*agentv1.ConfigKey, more bool) error {
		m := &agentv1.Configs{Full: full, Objects: chunk, Removed: removed, More: more, Digest: lastOnly(digest, more)}
		return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Configs{Configs: m}})
	})
}

// lastOnly returns the digest to put into one message of an update. A large update is split into
// several messages, and only the last one carries the digest.
func lastOnly(digest uint64, more bool) uint64 {
	if more {
		return 0
	}
	return digest
}

// lookupConfig returns the values and the revision of a ConfigMap or Secret. An unreadable object
// counts as missing.
func lookupConfig(v *store.View, k spec.ConfigKey) (values func() map[string][]byte, revision int64, ok bool) {
	switch k.Kind {
	case spec.KindConfigMap:
		m, revision, ok := store.Get[*spec.ConfigMap](v, store.Key{Family: store.ConfigMaps, Namespace: k.Namespace, Name: k.Name})
		if !ok || m.Unreadable() != "" {
			return nil, 0, false
		}
		return m.Values, revision, true
	case spec.KindSecret:
		s, revision, ok := store.Get[*spec.Secret](v, store.Key{Family: store.Secrets, Namespace: k.Namespace, Name: k.Name})
		if !ok || s.Unreadable != "" {
			return nil, 0, false
		}
		return func() map[string][]byte { return s.Data }, revision, true
	}
	return nil, 0, false
}

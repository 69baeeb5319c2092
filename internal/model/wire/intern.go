package wire

import (
	"hash/maphash"
	"maps"
	"strings"
	"sync/atomic"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxInterned limits the size of the values that the tables below cache. For a string, it is the
// number of bytes. For a map, it is the number of entries. The tables have a fixed number of slots,
// so this also limits the memory that they keep alive.
const maxInterned = 128

// These tables cache recently decoded values. The hash of a value selects its slot. A new value
// overwrites the one in its slot, so the tables never need a cleanup.
//
// The standard package unique does not work here. It forgets a value at the next garbage
// collection, unless the caller keeps a handle.
var (
	internSeed    = maphash.MakeSeed()
	recentStrings [1 << 14]atomic.Pointer[string]
	recentLabels  [1 << 8]atomic.Pointer[map[string]string]
)

// Intern saves memory by making equal strings share their bytes. It replaces each string with an
// equal one that it has seen recently. If there is none, it replaces the string with a copy, and
// remembers that copy. This helps for records that stay in memory, because they repeat names and
// other texts.
func Intern(all ...*string) {
	for _, s := range all {
		if *s == "" || len(*s) > maxInterned {
			continue
		}
		slot := &recentStrings[maphash.String(internSeed, *s)%uint64(len(recentStrings))]
		recent := slot.Load()
		if recent == nil || *recent != *s {
			recent = new(strings.Clone(*s))
			slot.Store(recent)
		}
		*s = *recent
	}
}

// internLabels is like Intern, but makes equal maps of labels share their memory. This saves much
// memory, because all pods of a Deployment have the same labels, and even a map with one entry
// takes 300 bytes.
func internLabels(labels *map[string]string) {
	if len(*labels) == 0 || len(*labels) > maxInterned {
		return
	}
	hash := uint64(0)
	for key, value := range *labels {
		hash ^= maphash.Comparable(internSeed, [2]string{key, value})
	}
	slot := &recentLabels[hash%uint64(len(recentLabels))]
	if recent := slot.Load(); recent != nil && maps.Equal(*recent, *labels) {
		*labels = *recent
	} else {
		slot.Store(new(*labels))
	}
}

// InternRecord applies Intern to the strings of a decoded record. It handles only the types of
// which the store has at least one record per pod. Do not modify the record afterwards, because it
// shares its labels with other records.
func InternRecord(record any) {
	switch r := record.(type) {
	case *spec.Pod:
		Intern(&r.Namespace, &r.Name, &r.UID)
		internLabels(&r.Labels)
	case *spec.Binding:
		Intern(&r.UID, &r.Node, &r.Cause, &r.DataDirID, &r.Owner)
	case *spec.ReportedStatus:
		Intern(&r.UID, &r.Status.HostIP)
		for i := range r.Status.Conditions {
			Intern(&r.Status.Conditions[i].Type)
		}
		for i := range r.Status.Containers {
			c := &r.Status.Containers[i]
			Intern(&c.Name, &c.Image, &c.ImageID)
		}
	case *spec.ProbeRecord:
		Intern(&r.UID)
		for i := range r.Changes {
			Intern(&r.Changes[i].Container, &r.Changes[i].Node)
		}
	case *spec.Event:
		Intern(&r.Namespace, &r.Name, &r.Reason, &r.Source, &r.Node, &r.Involved.Kind, &r.Involved.Namespace, &r.Involved.Name, &r.Involved.UID)
	}
}

package wire

import (
	"hash/maphash"
	"maps"
	"strings"
	"sync/atomic"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxInterned limits an interned string in bytes, and an interned map in entries. With the sizes of the tables, it limits the memory
// that they keep alive.
const maxInterned = 128

// These tables have recently decoded values by their hashes. A new value replaces the one in its slot, so they need no cleanup. Package
// unique does not fit, because it forgets a value at the next garbage collection unless the caller keeps a handle.
var (
	internSeed    = maphash.MakeSeed()
	recentStrings [1 << 14]atomic.Pointer[string]
	recentLabels  [1 << 8]atomic.Pointer[map[string]string]
)

// Intern replaces each string with an equal one that was seen recently, or else with a copy. Records that stay in memory then share
// their names and other repeated texts.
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

// internLabels is like Intern. Even a map with one entry takes 300 bytes, and all pods of a Deployment have the same labels.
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

// InternRecord applies Intern to a decoded record of which there are one or more per pod. The record must not be modified afterwards.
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

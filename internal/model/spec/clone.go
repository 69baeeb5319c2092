package spec

import (
	"maps"
	"time"
)

// deepCopier declares the deep copy functions that goverter generates in clone_gen.go. A copy
// preserves the difference between nil and empty slices and maps, because TemplateHash gives
// different hashes for nil and empty values.
//
// goverter:converter
// goverter:name generatedCopier
// goverter:output:file clone_gen.go
// goverter:output:raw var copier = &generatedCopier{}
// goverter:enum no
// goverter:extend copyTime copyLabels
type deepCopier interface {
	pod(*Pod) *Pod
	podSpec(PodSpec) PodSpec
}

var _ deepCopier = copier

func copyTime(t time.Time) time.Time { return t }

func copyLabels(m map[string]string) map[string]string { return maps.Clone(m) }

// Clone returns a deep copy of p.
func (p *Pod) Clone() *Pod { return copier.pod(p) }

// Clone returns a deep copy of s.
func (s PodSpec) Clone() PodSpec { return copier.podSpec(s) }

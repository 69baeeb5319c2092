package spec

import (
	"maps"
	"time"
)

// deepCopier declares the deep copies that goverter implements in clone_gen.go. A copy preserves the difference between nil and empty
// slices and maps, which affects TemplateHash.
//
// goverter:converter
// goverter:name generatedCopier
// goverter:output:file clone_gen.go
// goverter:output:raw var copier = &generatedCopier{}
// goverter:enum no
// goverter:extend copyTime copyLabels bytes:Clone
type deepCopier interface {
	pod(*Pod) *Pod
	podSpec(PodSpec) PodSpec
	deployment(*Deployment) *Deployment
	budget(*PodDisruptionBudget) *PodDisruptionBudget
	service(*Service) *Service
	configMap(*ConfigMap) *ConfigMap
	secret(*Secret) *Secret
}

var _ deepCopier = copier

func copyTime(t time.Time) time.Time { return t }

func copyLabels(m map[string]string) map[string]string { return maps.Clone(m) }

// Clone returns a deep copy of p.
func (p *Pod) Clone() *Pod { return copier.pod(p) }

// Clone returns a deep copy of s.
func (s PodSpec) Clone() PodSpec { return copier.podSpec(s) }

// Clone returns a deep copy of d.
func (d *Deployment) Clone() *Deployment { return copier.deployment(d) }

// Clone returns a deep copy of b.
func (b *PodDisruptionBudget) Clone() *PodDisruptionBudget { return copier.budget(b) }

// Clone returns a deep copy of s.
func (s *Service) Clone() *Service { return copier.service(s) }

// Clone returns a deep copy of m.
func (m *ConfigMap) Clone() *ConfigMap { return copier.configMap(m) }

// Clone returns a deep copy of s.
func (s *Secret) Clone() *Secret { return copier.secret(s) }

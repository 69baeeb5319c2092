package manifest

import (
	"slices"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/utils/ptr"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func mapMount(m *Mapper, v *spec.Mount) {
	m.Field("name", &v.Volume)
	m.Field("mountPath", &v.Path)
	m.Field("subPath", &v.SubPath)
	m.Field("readOnly", &v.ReadOnly)
}

func mapVolume(m *Mapper, v *spec.Volume) {
	m.Field("name", &v.Name)
	// Kubernetes validates the sources in this order. Use the same order, so that an error names
	// the same field.
	sources := []string{"emptyDir", "hostPath", "secret", "persistentVolumeClaim", "downwardAPI", "configMap", "projected"}
	for i, source := range sources {
		if m.has(source) && m.count(sources[:i]...) > 0 {
			m.fail(source, validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
	}
	m.Object("hostPath").Field("path", &v.HostPath)
	m.Object("hostPath").Field("type", &v.HostPathType)
	selected := ptr.Deref(v.Files, spec.Files{}).Kind
	for kind, m := range m.oneOf(selected, spec.FilesConfigMap, spec.FilesSecret, spec.FilesDownwardAPI, spec.FilesProjected) {
		if !m.encoding() {
			v.Files = &spec.Files{Kind: kind}
		}
		mapFiles(m, v.Files)
	}
	Optional(m, "emptyDir", &v.EmptyDir, mapEmptyDir)
	Optional(m, "persistentVolumeClaim", &v.Claim, func(m *Mapper, c *spec.ClaimVolume) {
		m.Field("claimName", &c.ClaimName)
		m.Field("readOnly", &c.ReadOnly)
	})
	// As in Kubernetes, a volume that has only a name is an emptyDir.
	if m.has("name") && len(m.object) == 1 {
		v.EmptyDir = &spec.EmptyDir{}
	}
}

func mapEmptyDir(m *Mapper, e *spec.EmptyDir) {
	if medium := ""; m.Field("medium", &medium) {
		e.Memory = medium == "Memory"
		if !e.Memory {
			m.fail("medium", validation.NotSupported, medium, `supported values: "", "Memory"`)
		}
	}
	if e.Memory {
		m.emit(JSON{"medium": "Memory"})
	}
	var limit resource.Quantity
	switch {
	case !m.Field("sizeLimit", &limit):
		m.emit(nonEmpty(JSON{"sizeLimit": m.quantity(e.SizeLimit, 0)}))
	case limit.Sign() < 0:
		m.fail("sizeLimit", validation.Forbidden, nil, "SizeLimit field must be a valid resource quantity")
	default:
		e.SizeLimit = m.amount("sizeLimit", limit, 0, maxMemory)
	}
}

// mapFiles converts between f and a volume in a manifest, such as a configMap volume. A projected
// volume has a list of sources.
// For any other volume, f.Sources has exactly one item.
func mapFiles(m *Mapper, f *spec.Files) {
	if m.Field("defaultMode", &f.DefaultMode) && f.DefaultMode == 0 {
		f.ZeroMode = true
	} else if f.ZeroMode {
		m.emit(JSON{"defaultMode": 0})
	}
	if f.Kind == spec.FilesProjected {
		List(m, "sources", &f.Sources, mapProjection)
		if m.has("sources") {
			f.Sources = slices.DeleteFunc(f.Sources, func(s spec.FileSource) bool { return s.Kind == "" })
		}
		m.emit(JSON{"sources": nil})
		return
	}
	if !m.encoding() {
		f.Sources = []spec.FileSource{{Kind: f.Kind}}
	}
	nameField := "name"
	if f.Kind == spec.FilesSecret {
		nameField = "secretName"
	}
	for i := range f.Sources {
		mapFileSource(m, &f.Sources[i], nameField)
	}
}

func mapProjection(m *Mapper, s *spec.FileSource) {
	kinds := []string{spec.FilesConfigMap, spec.FilesSecret, spec.FilesDownwardAPI}
	for kind, m := range m.oneOf(s.Kind, kinds...) {
		if !m.encoding() {
			s.Kind = kind
		}
		mapFileSource(m, s, "name")
	}
	if m.count(kinds...) > 1 {
		m.fail("", validation.Forbidden, nil, "may not specify more than 1 volume type per source")
	}
}

func mapFileSource(m *Mapper, s *spec.FileSource, nameField string) {
	if s.Kind != spec.FilesDownwardAPI {
		m.Field(nameField, &s.Name)
		m.Field("optional", &s.Optional)
	}
	List(m, "items", &s.Items, func(m *Mapper, item *spec.FileItem) {
		m.Field("path", &item.Path)
		m.Field("mode", &item.Mode)
		if s.Kind == spec.FilesDownwardAPI {
			mapFieldRef(m, &item.FieldPath)
			Optional(m, "resourceFieldRef", &item.Resource, mapResourceRef)
		} else {
			m.Field("key", &item.Key)
		}
	})
}

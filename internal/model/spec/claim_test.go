package spec

import (
	"strings"
	"testing"
)

func TestQuantityKeepsTheUnitThatPeopleWrite(t *testing.T) {
	for bytes, want := range map[int64]string{0: "0", 1: "1", 8 << 30: "8Gi", 10e9: "10G", 1000 << 20: "1000Mi", 500e6: "500M"} {
		if got := Quantity(bytes); got != want {
			t.Errorf("%d: got %s, want %s", bytes, got, want)
		}
	}
}

func TestAClaimCanOnlyGrowAndNoErrorSuggestsToReplaceIt(t *testing.T) {
	claim := func(mode AccessMode, bytes int64) *PersistentVolumeClaim {
		return &PersistentVolumeClaim{Spec: PersistentVolumeClaimSpec{AccessModes: []AccessMode{mode}, StorageBytes: bytes}}
	}
	old := claim(ReadWriteOnce, 10)
	if errs := ValidateClaimUpdate(old, claim(ReadWriteOnce, 11)); len(errs) > 0 {
		t.Errorf("a larger size: %v", errs)
	}
	for _, changed := range []*PersistentVolumeClaim{claim(ReadWriteOnce, 9), claim(ReadWriteOncePod, 10)} {
		if errs := ValidateClaimUpdate(old, changed); len(errs) != 1 || errs[0].Immutable {
			t.Errorf("%+v: %v", changed.Spec, errs)
		}
	}
}

func TestStatefulSetValidationNamesTheField(t *testing.T) {
	for want, change := range map[string]func(*StatefulSet){
		"":              func(*StatefulSet) {},
		"metadata.name": func(s *StatefulSet) { s.Name, s.Spec.Replicas = strings.Repeat("a", 61), 11 },
		"spec.volumeClaimTemplates": func(s *StatefulSet) {
			s.Spec.Replicas, s.Spec.VolumeClaimTemplates = 5001, append(s.Spec.VolumeClaimTemplates, s.Spec.VolumeClaimTemplates[0])
			s.Spec.VolumeClaimTemplates[1].Name = "second"
		},
		"spec.serviceName":         func(s *StatefulSet) { s.Spec.ServiceName = "a.b" },
		"spec.ordinals.start":      func(s *StatefulSet) { s.Spec.OrdinalsStart = -1 },
		"spec.updateStrategy.type": func(s *StatefulSet) { s.Spec.UpdateStrategy.Type = Recreate },
		"spec.updateStrategy.rollingUpdate": func(s *StatefulSet) {
			s.Spec.UpdateStrategy = UpdateStrategy{Type: OnDelete, Partition: 1}
		},
		"spec.template.spec.containers[0].volumeMounts[0].name": func(s *StatefulSet) { s.Spec.VolumeClaimTemplates = nil },
		"spec.volumeClaimTemplates[0].spec.storageClassName": func(s *StatefulSet) {
			s.Spec.VolumeClaimTemplates[0].Spec.StorageClassName = "fast"
		},
		"spec.volumeClaimTemplates[0].spec.accessModes": func(s *StatefulSet) {
			s.Spec.VolumeClaimTemplates[0].Spec.AccessModes[0] = ReadWriteMany
		},
	} {
		labels := map[string]string{"app": "db"}
		s := &StatefulSet{Meta: Meta{Name: "db"}, Spec: StatefulSetSpec{Selector: Selector{Labels: labels}}}
		s.Spec.Template = PodTemplate{Labels: labels, Spec: PodSpec{
			Containers: []Container{{Name: "c", Command: []string{"x"}, Mounts: []Mount{{Volume: "data", Path: "/data"}}}},
		}}
		s.Spec.VolumeClaimTemplates = []ClaimTemplate{
			{Name: "data", Spec: PersistentVolumeClaimSpec{AccessModes: []AccessMode{ReadWriteOnce}, StorageBytes: 1}},
		}
		change(s)
		var paths []string
		for _, e := range append(DefaultStatefulSet(s), ValidateStatefulSet(s, Options{})...) {
			paths = append(paths, e.Path)
		}
		if got := strings.Join(paths, " "); got != want {
			t.Errorf("errors in %q, want %q", got, want)
		}
	}
}

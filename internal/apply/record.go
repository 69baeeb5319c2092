// Package apply decides what "muster apply" writes and what it prunes. It gets objects and returns
// objects, and calls no API.
//
// apply marks each object with the annotation spec.AnnotationApplied. The mark records the labels
// and annotations that the manifest had.
// So the next apply can remove a key that has left the manifest, and keep the keys that others have
// set.
package apply

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// record is the value of the mark, as JSON. It has no value of an annotation, of a spec or of a
// Secret's data.
type record struct {
	// Object is the result of nameOf for the manifest. Annotations get copied, for example from a
	// Service to its Endpoints, or from an exported check to a template of "muster discover". A
	// mark counts only on the object that it names.
	Object      string            `json:"object"`
	Labels      map[string]string `json:"labels,omitempty"`
	Annotations []string          `json:"annotations,omitempty"`
	Notice      noticeRecord      `json:"notice,omitzero"`
}

// nameOf returns KIND/NAME. If the object has no name yet, its generateName takes that place.
func nameOf(k *kind.Kind, meta *musterv1.ObjectMeta) string {
	return k.Name + "/" + cmp.Or(meta.GetName(), meta.GetGenerateName())
}

// recordOf returns the record of a stored object. It returns the zero value and false if the object
// has no valid mark.
func recordOf(k *kind.Kind, meta *musterv1.ObjectMeta) (record, bool) {
	var r record
	if json.Unmarshal([]byte(meta.GetAnnotations()[spec.AnnotationApplied]), &r) != nil {
		return record{}, false
	}
	namesPrefix := meta.GetGenerateName() != "" && r.Object == k.Name+"/"+meta.GetGenerateName()
	if r.Object != nameOf(k, meta) && !namesPrefix {
		return record{}, false
	}
	return r, true
}

// Create returns a marked copy of a manifest's object, to be stored as a new object. If it replaces
// an object, old is that object's metadata, and the copy gets the labels and annotations that
// others have set there. Otherwise old is nil.
func Create(k *kind.Kind, manifest kind.Message, old *musterv1.ObjectMeta) kind.Message {
	object := proto.CloneOf(manifest)
	meta := object.GetMeta()
	// The output of "muster get" has a mark, which describes an earlier manifest.
	delete(meta.Annotations, spec.AnnotationApplied)
	// Marshal can't fail for strings.
	mark, _ := json.Marshal(record{
		Object: nameOf(k, meta), Labels: meta.Labels, Annotations: slices.Sorted(maps.Keys(meta.Annotations)), Notice: noticeRecordOf(object),
	})
	previous, _ := recordOf(k, old)
	meta.Labels = merge(old.GetLabels(), slices.Collect(maps.Keys(previous.Labels)), meta.Labels)
	meta.Annotations = merge(old.GetAnnotations(), previous.Annotations, meta.Annotations)
	meta.Annotations[spec.AnnotationApplied] = string(mark)
	return object
}

// merge returns the live entries without the keys of the previous manifest, and with the entries of
// the new manifest.
func merge(live map[string]string, previous []string, manifest map[string]string) map[string]string {
	merged := map[string]string{}
	maps.Copy(merged, live)
	for _, key := range previous {
		delete(merged, key)
	}
	maps.Copy(merged, manifest)
	return merged
}

// Update is like Create, for an update of the object live. A workload also keeps the effects of
// "muster scale" and "muster rollout restart", unless the manifest sets these fields. A notice
// keeps the updates and the end that others have set.
func Update(k *kind.Kind, manifest, live kind.Message) kind.Message {
	object := Create(k, manifest, live.GetMeta())
	if notice, ok := object.(*musterv1.Notice); ok {
		previous, _ := recordOf(k, live.GetMeta())
		keepPosted(notice.GetSpec(), live.(*musterv1.Notice).GetSpec(), previous.Notice)
	}
	if !k.IsWorkload() {
		return object
	}
	workload := kind.WorkloadOf(object)
	old := kind.WorkloadOf(live)
	if _, isSet := workload.Replicas(); !isSet && k.Scalable() {
		replicas, _ := old.Replicas()
		workload.SetReplicas(replicas)
	}
	if at, restarted := old.GetTemplate().GetAnnotations()[spec.AnnotationRestartedAt]; restarted {
		template := workload.GetTemplate()
		template.Annotations = merge(map[string]string{spec.AnnotationRestartedAt: at}, nil, template.Annotations)
	}
	return object
}

// WithoutMark returns a copy of an object without the mark.
func WithoutMark(object kind.Message) kind.Message {
	object = proto.CloneOf(object)
	delete(object.GetMeta().GetAnnotations(), spec.AnnotationApplied)
	return object
}

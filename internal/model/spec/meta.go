package spec

import (
	"cmp"
	"time"
)

// Meta is the metadata common to all objects.
type Meta struct {
	// Namespace is a DNS-1123 label and defaults to "default". It is empty for nodes.
	Namespace string `json:"Namespace"`
	// Name is a DNS-1123 subdomain, unique in its namespace and kind.
	Name string `json:"Name"`
	// GenerateName is the prefix from which the coordinator makes a unique Name, if a new object
	// has none.
	GenerateName string `json:"GenerateName"`
	// UID is a random UUID that the coordinator assigns at creation. It never changes.
	UID string `json:"UID"`
	// Labels and Annotations are as in Kubernetes.
	Labels      map[string]string `json:"Labels"`
	Annotations map[string]string `json:"Annotations"`
	// CreateTime is set by the coordinator.
	CreateTime time.Time `json:"CreateTime"`
	// DeleteTime is the time at which deletion was requested. It is zero if the object is not being
	// deleted.
	DeleteTime time.Time `json:"DeleteTime"`
	// DeleteGrace is the grace period of the deletion. It is valid only if DeleteTime is set.
	DeleteGrace time.Duration `json:"DeleteGrace"`
	// Owner is the workload that created the object, such as a pod's Deployment. Owner is nil if a
	// user created the object.
	Owner *OwnerRef `json:"Owner"`
	// Generation starts at 1 and increases with every change to the spec.
	Generation int64 `json:"Generation"`
	// Revision is the store revision of the object's latest change. If the object is stored under
	// several keys, it is the highest of their revisions. This field is never stored.
	Revision int64 `json:"Revision"`
	// Quantities remembers how the manifest wrote its quantities. muster stores amounts as numbers,
	// and normally prints them in the shortest form, such as "64Mi". If the manifest used another
	// form, such as "67108864", this list has that text, and muster prints it instead. The list has
	// no other effect.
	Quantities []string `json:"Quantities"`
}

// Object is a pointer to a struct that embeds Meta, such as *Pod.
type Object interface{ ObjectMeta() *Meta }

// ObjectMeta implements Object.
func (m *Meta) ObjectMeta() *Meta { return m }

// OwnerRef identifies the workload that owns an object. The owner is always in the same namespace
// as the object.
type OwnerRef struct {
	Kind string `json:"Kind"`
	Name string `json:"Name"`
	UID  string `json:"UID"`
}

// Deleting reports whether deletion has been requested.
func (m *Meta) Deleting() bool { return !m.DeleteTime.IsZero() }

// ObjectName is a namespaced name. Unlike the UID, it stays the same when an object is deleted and
// created again.
type ObjectName struct {
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
}

// Key returns the object's name with its namespace.
func (m *Meta) Key() ObjectName { return ObjectName{m.Namespace, m.Name} }

// Reference returns the reference with which an event names the object.
func (m *Meta) Reference(kind string) ObjectRef {
	return ObjectRef{Kind: kind, Namespace: m.Namespace, Name: m.Name, UID: m.UID}
}

// String returns "namespace/name".
func (n ObjectName) String() string { return n.Namespace + "/" + n.Name }

// Compare orders by namespace, and then by name.
func (n ObjectName) Compare(other ObjectName) int {
	return cmp.Or(cmp.Compare(n.Namespace, other.Namespace), cmp.Compare(n.Name, other.Name))
}

// Selector is a set of label requirements that must all be met. The zero Selector matches
// everything.
type Selector struct {
	Labels      map[string]string    `json:"Labels"`
	Expressions []SelectorExpression `json:"Expressions"`
}

// SelectorExpression is one requirement on one label.
type SelectorExpression struct {
	Key      string           `json:"Key"`
	Operator SelectorOperator `json:"Operator"`
	// Values is used by In and NotIn only.
	Values []string `json:"Values"`
}

// SelectorOperator is the comparison that a SelectorExpression performs.
type SelectorOperator string

// The operators of a selector.
const (
	In           SelectorOperator = "In"
	NotIn        SelectorOperator = "NotIn"
	Exists       SelectorOperator = "Exists"
	DoesNotExist SelectorOperator = "DoesNotExist"
)

// NameSuffix returns five characters for a generated name. As in Kubernetes, they have no vowels,
// so that they cannot form words.
// Any 14 million consecutive numbers give different results.
func NameSuffix(n uint64) string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	// The 27 letters give 27^5 possible suffixes. Multiplying n by the constant step shuffles their
	// order. This creates no duplicates, because step and 27^5 have no common factor: step is not
	// divisible by 3.
	const base, step = uint64(len(letters)), 8_868_103
	n = n % (base * base * base * base * base) * step
	b := make([]byte, 5)
	for i := range b {
		b[i] = letters[n%base]
		n = n / base
	}
	return string(b)
}

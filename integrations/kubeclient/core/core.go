// Package core declares the fields of Kubernetes' Nodes, pods and Leases that muster reads. The
// types decode the API's JSON with encoding/json, and have no I/O.
package core

import "time"

// Metadata is the metadata of an object.
type Metadata struct {
	Namespace, Name, UID, ResourceVersion string
	Labels, Annotations                   map[string]string
	// DeletionTimestamp is zero unless the object is being deleted. Both times are whole seconds,
	// by the API server's clock.
	CreationTimestamp, DeletionTimestamp time.Time
	// DeletionGracePeriodSeconds is 0 for an object that is being deleted, and only waits for its
	// finalizers.
	DeletionGracePeriodSeconds int64
	OwnerReferences            []OwnerReference
	ManagedFields              []ManagedFields
}

// OwnerReference names an owner of an object.
type OwnerReference struct {
	APIVersion, Kind string
	Controller       bool
}

// ManagedFields records which fields one client has written.
type ManagedFields struct {
	Manager string
	// Time is when the client last changed one of its fields. It is whole seconds, by the API
	// server's clock.
	Time     time.Time
	FieldsV1 struct {
		Spec struct {
			// NodeName is nil unless the client has written spec.nodeName.
			NodeName *struct{} `json:"f:nodeName"`
		} `json:"f:spec"`
	}
}

// Node is a machine of Kubernetes.
type Node struct {
	Metadata Metadata
	Spec     struct {
		Unschedulable bool
		Taints        []Taint
	}
	Status struct {
		Addresses       []NodeAddress
		DaemonEndpoints struct{ KubeletEndpoint struct{ Port int } }
	}
}

// NodeAddress is an address of a Node. Its Type is a word such as "InternalIP".
type NodeAddress struct{ Type, Address string }

// Taint keeps pods off a Node. It has all fields of the API, because a patch must repeat the taints
// that it keeps.
type Taint struct {
	Key       string    `json:"key"`
	Value     string    `json:"value,omitempty"`
	Effect    string    `json:"effect"`
	TimeAdded time.Time `json:"timeAdded,omitzero"`
}

// FindTaint returns the Node's first taint with this key, or nil.
func (n *Node) FindTaint(key string) *Taint {
	for i := range n.Spec.Taints {
		if n.Spec.Taints[i].Key == key {
			return &n.Spec.Taints[i]
		}
	}
	return nil
}

// Lease is the object that a kubelet renews every 10 s. It has the name of its Node.
type Lease struct {
	Metadata Metadata
	Spec     struct {
		// RenewTime is by the kubelet's clock, in microseconds.
		RenewTime time.Time
	}
}

// Pod is a pod of Kubernetes.
type Pod struct {
	Metadata Metadata
	Spec     struct {
		NodeName     string
		NodeSelector map[string]string
		Affinity     struct {
			NodeAffinity struct {
				Required struct{ NodeSelectorTerms []NodeSelectorTerm } `json:"requiredDuringSchedulingIgnoredDuringExecution"`
			}
		}
		Tolerations []Toleration
		// Each volume has the key "name", and one key for its type, such as "emptyDir".
		Volumes        []map[string]any
		ResourceClaims []struct{}
	}
	Status struct {
		Phase      string
		Conditions []Condition
	}
}

// NodeSelectorTerm selects the Nodes that meet all its requirements.
type NodeSelectorTerm struct {
	MatchExpressions, MatchFields []struct {
		Key, Operator string
		Values        []string
	}
}

// Toleration lets a pod ignore some taints.
type Toleration struct {
	Key, Operator, Value, Effect string
	// TolerationSeconds limits how long a running pod stays on a Node with a NoExecute taint. nil
	// means forever.
	TolerationSeconds *int64
}

// Condition is a condition of a pod.
type Condition struct{ Type, Status string }

// IsReady reports whether the pod's condition Ready is True.
func (p *Pod) IsReady() bool {
	for _, condition := range p.Status.Conditions {
		if condition.Type == "Ready" {
			return condition.Status == "True"
		}
	}
	return false
}

// IsTerminating reports whether the pod was deleted, but still exists.
func (p *Pod) IsTerminating() bool { return !p.Metadata.DeletionTimestamp.IsZero() }

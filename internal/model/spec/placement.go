package spec

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/musterhq/muster/internal/model/validation"
)

// TaintEffect defines how a taint affects pods that do not tolerate it.
type TaintEffect string

// The effects of taints.
const (
	// NoSchedule keeps new pods off the node.
	NoSchedule TaintEffect = "NoSchedule"
	// PreferNoSchedule admits new pods only if they fit on no other node.
	PreferNoSchedule TaintEffect = "PreferNoSchedule"
	// NoExecute keeps new pods off the node and evicts running pods.
	NoExecute TaintEffect = "NoExecute"
)

// Taint keeps pods off a node unless they tolerate it. The pair of key and effect is unique on a
// node.
type Taint struct {
	// Key and Value follow the syntax of labels. Value may be empty.
	Key, Value string
	Effect     TaintEffect
}

// String returns KEY=VALUE:EFFECT, or KEY:EFFECT if the value is empty.
func (t Taint) String() string {
	if t.Value == "" {
		return t.Key + ":" + string(t.Effect)
	}
	return t.Key + "=" + t.Value + ":" + string(t.Effect)
}

// TaintUnschedulable is the implicit taint of a cordoned node.
var TaintUnschedulable = Taint{Key: "node.kubernetes.io/unschedulable", Effect: NoSchedule}

// TolerationOperator defines how a toleration matches the value of a taint.
type TolerationOperator string

// The operators of a toleration.
const (
	TolerationEqual  TolerationOperator = "Equal"
	TolerationExists TolerationOperator = "Exists"
)

// Toleration allows a pod to run on nodes with a matching taint.
type Toleration struct {
	// An empty Key matches all keys and requires the operator Exists.
	Key string `json:"Key"`
	// Operator defaults to Equal. Exists matches any value.
	Operator TolerationOperator `json:"Operator"`
	Value    string             `json:"Value"`
	// An empty Effect matches all effects.
	Effect TaintEffect `json:"Effect"`
	// Seconds is how long a NoExecute taint is tolerated. Nil means forever, and zero or less means
	// immediate eviction.
	Seconds *int64 `json:"Seconds"`
}

// Tolerates reports whether the toleration matches the taint.
func (t *Toleration) Tolerates(taint *Taint) bool {
	return (t.Effect == "" || t.Effect == taint.Effect) && (t.Key == "" || t.Key == taint.Key) &&
		(t.Operator == TolerationExists || t.Value == taint.Value)
}

// Affinity constrains a pod's placement by node labels and by the location of other pods.
type Affinity struct {
	Node NodeAffinity `json:"Node,omitzero"`
	// Pod is Kubernetes' podAffinity. It places the pod near matching pods.
	Pod PodAffinity `json:"Pod,omitzero"`
	// PodAnti is Kubernetes' podAntiAffinity. It keeps the pod away from matching pods.
	PodAnti PodAffinity `json:"PodAnti,omitzero"`
}

// NodeAffinity selects the nodes that a pod requires or prefers.
type NodeAffinity struct {
	// Required is nil if any node is acceptable.
	Required  *NodeSelector       `json:"Required,omitzero"`
	Preferred []PreferredNodeTerm `json:"Preferred,omitempty"`
}

// NodeSelector matches a node if any of its terms does. It needs at least one term.
type NodeSelector struct {
	Terms []NodeTerm `json:"Terms"`
}

// NodeTerm matches a node that meets all of its requirements. An empty term matches no node.
type NodeTerm struct {
	// Labels is Kubernetes' matchExpressions.
	Labels []NodeRequirement `json:"Labels"`
	// Fields is Kubernetes' matchFields. The only supported key is metadata.name.
	Fields []NodeRequirement `json:"Fields"`
}

// PreferredNodeTerm raises the score of the nodes that match Term. The score increases by Weight,
// which is between 1 and 100.
type PreferredNodeTerm struct {
	Weight int32    `json:"Weight"`
	Term   NodeTerm `json:"Term"`
}

// NodeRequirement is one requirement on one label or field of a node.
type NodeRequirement struct {
	Key      string       `json:"Key"`
	Operator NodeOperator `json:"Operator"`
	// Values needs at least one entry for In and NotIn, and exactly one integer for Gt and Lt.
	// Otherwise it must be empty.
	Values []string `json:"Values"`
}

// NodeOperator is the comparison that a NodeRequirement performs.
type NodeOperator string

// The operators of a NodeRequirement. Gt and Lt compare integers.
const (
	NodeIn           NodeOperator = "In"
	NodeNotIn        NodeOperator = "NotIn"
	NodeExists       NodeOperator = "Exists"
	NodeDoesNotExist NodeOperator = "DoesNotExist"
	NodeGt           NodeOperator = "Gt"
	NodeLt           NodeOperator = "Lt"
)

// FieldNodeName is the only valid key in NodeTerm.Fields.
const FieldNodeName = "metadata.name"

// Matches reports whether any term matches the node.
func (s *NodeSelector) Matches(node string, labels map[string]string) bool {
	return slices.ContainsFunc(s.Terms, func(t NodeTerm) bool { return t.Matches(node, labels) })
}

// Matches reports whether the node meets every requirement. It returns false for an empty term.
func (t *NodeTerm) Matches(node string, labels map[string]string) bool {
	if len(t.Labels)+len(t.Fields) == 0 {
		return false
	}
	for i := range t.Fields {
		if r := &t.Fields[i]; r.Key != FieldNodeName || !r.met(node, true) {
			return false
		}
	}
	for i := range t.Labels {
		value, ok := labels[t.Labels[i].Key]
		if !t.Labels[i].met(value, ok) {
			return false
		}
	}
	return true
}

func (r *NodeRequirement) met(value string, exists bool) bool {
	if r.Operator != NodeGt && r.Operator != NodeLt {
		return SelectorOperator(r.Operator).matches(r.Values, value, exists)
	}
	if !exists || len(r.Values) != 1 {
		return false
	}
	have, err := strconv.ParseInt(value, 10, 64)
	bound, boundErr := strconv.ParseInt(r.Values[0], 10, 64)
	if err != nil || boundErr != nil {
		return false
	}
	if r.Operator == NodeGt {
		return have > bound
	}
	return have < bound
}

// PodAffinity contains the terms of an inter-pod affinity or anti-affinity.
type PodAffinity struct {
	Required  []PodTerm         `json:"Required,omitempty"`
	Preferred []WeightedPodTerm `json:"Preferred,omitempty"`
}

// PodTerm selects a set of pods and defines which nodes count as co-located with them.
type PodTerm struct {
	// Selector selects pods by label. Nil matches no pods.
	Selector *Selector `json:"Selector"`
	// AllNamespaces selects pods in every namespace, like an empty namespaceSelector in Kubernetes.
	AllNamespaces bool `json:"AllNamespaces"`
	// Namespaces is used if AllNamespaces is false. An empty list means the pod's own namespace.
	Namespaces []string `json:"Namespaces"`
	// TopologyKey is a node label. Nodes with the same value form a topology domain, and a node
	// without the label is in no domain.
	TopologyKey string `json:"TopologyKey"`
}

// WeightedPodTerm is a preferred PodTerm with a weight from 1 to 100.
type WeightedPodTerm struct {
	Weight int32   `json:"Weight"`
	Term   PodTerm `json:"Term"`
}

// Matches reports whether the affinity term selects a pod with the given namespace and labels. The
// parameter home is the namespace of the pod whose spec contains the term.
func (t *PodTerm) Matches(home, namespace string, labels map[string]string) bool {
	switch {
	case t.Selector == nil:
		return false
	case t.AllNamespaces:
	case len(t.Namespaces) == 0:
		if namespace != home {
			return false
		}
	case !slices.Contains(t.Namespaces, namespace):
		return false
	}
	return t.Selector.Matches(labels)
}

// SpreadConstraint spreads matching pods evenly across topology domains, which are the values of
// the node label TopologyKey.
type SpreadConstraint struct {
	// MaxSkew is the largest allowed difference between the number of pods in a domain and the
	// number in the emptiest domain. It is at least 1.
	MaxSkew     int32  `json:"MaxSkew"`
	TopologyKey string `json:"TopologyKey"`
	// WhenUnsatisfiable is DoNotSchedule or ScheduleAnyway.
	WhenUnsatisfiable WhenUnsatisfiable `json:"WhenUnsatisfiable"`
	// Selector selects the pods to count, within the pod's namespace. Nil matches no pods.
	Selector *Selector `json:"Selector"`
	// MinDomains is the expected number of domains. If there are fewer domains, the skew is
	// computed as if the emptiest domain had no pods. MinDomains must be at least 1, which is the
	// default. It may be set only together with DoNotSchedule.
	MinDomains *int32 `json:"MinDomains"`
	// NodeAffinityPolicy applies to nodes that do not match the pod's node selector or node
	// affinity. The default is Honor, which excludes them from the skew calculation.
	NodeAffinityPolicy NodePolicy `json:"NodeAffinityPolicy"`
	// NodeTaintsPolicy applies to nodes whose taints the pod does not tolerate. The default is
	// Ignore, which includes them in the skew calculation.
	NodeTaintsPolicy NodePolicy `json:"NodeTaintsPolicy"`
	// MatchLabelKeys lists label keys. The skew calculation counts only pods that have the same
	// values for these keys as the pod being placed.
	MatchLabelKeys []string `json:"MatchLabelKeys"`
}

// WhenUnsatisfiable defines whether a SpreadConstraint is a requirement or a preference.
type WhenUnsatisfiable string

// The values of WhenUnsatisfiable.
const (
	DoNotSchedule  WhenUnsatisfiable = "DoNotSchedule"
	ScheduleAnyway WhenUnsatisfiable = "ScheduleAnyway"
)

// NodePolicy defines whether a SpreadConstraint counts the nodes on which the pod cannot run. See
// SpreadConstraint for the defaults.
type NodePolicy string

// With PolicyHonor, a SpreadConstraint counts only the nodes on which the pod can run. With
// PolicyIgnore, it also counts the others.
const (
	PolicyHonor  NodePolicy = "Honor"
	PolicyIgnore NodePolicy = "Ignore"
)

func defaultPlacement(s *PodSpec) {
	for i := range s.Tolerations {
		if t := &s.Tolerations[i]; t.Operator == "" {
			t.Operator = TolerationEqual
		}
	}
}

// Limits of a pod's placement constraints and of a node's taints.
const (
	maxTaints       = 64
	maxTolerations  = 64
	maxTerms        = 64
	maxRequirements = 64
	maxValues       = 1000
	maxSpread       = 16
)

var taintEffects = []string{"NoSchedule", "PreferNoSchedule", "NoExecute"}

func validateTaints(at string, taints []Taint) validation.List {
	var errs validation.List
	errs.AtMost(at, len(taints), maxTaints)
	seen := map[Taint]bool{}
	for i, t := range taints {
		p := fmt.Sprintf("%s[%d]", at, i)
		errs.Syntax(p+".key", t.Key, validation.CheckLabelKey)
		errs.Syntax(p+".value", t.Value, validation.CheckLabelValue)
		if t.Effect == "" {
			errs.Add(p+".effect", validation.Required, nil, "")
		} else {
			errs.OneOf(p+".effect", string(t.Effect), taintEffects...)
		}
		same := Taint{Key: t.Key, Effect: t.Effect}
		if seen[same] {
			errs.Add(p, validation.Duplicate, t.String(), "taints must be unique by key and effect pair")
		}
		seen[same] = true
	}
	return errs
}

// validatePlacement validates a pod's tolerations, affinity and spread constraints.
func validatePlacement(at string, s *PodSpec) validation.List {
	var errs validation.List
	errs.AtMost(at+".tolerations", len(s.Tolerations), maxTolerations)
	for i := range s.Tolerations {
		errs = append(errs, validateToleration(fmt.Sprintf("%s.tolerations[%d]", at, i), &s.Tolerations[i])...)
	}
	errs = append(errs, validateNodeAffinity(at+".affinity.nodeAffinity", &s.Affinity.Node)...)
	errs = append(errs, validatePodAffinity(at+".affinity.podAffinity", &s.Affinity.Pod)...)
	errs = append(errs, validatePodAffinity(at+".affinity.podAntiAffinity", &s.Affinity.PodAnti)...)
	errs.AtMost(at+".topologySpreadConstraints", len(s.TopologySpreadConstraints), maxSpread)
	for i := range s.TopologySpreadConstraints {
		p := fmt.Sprintf("%s.topologySpreadConstraints[%d]", at, i)
		k := &s.TopologySpreadConstraints[i]
		errs = append(errs, validateSpread(p, k)...)
		for j := range s.TopologySpreadConstraints[i+1:] {
			if later := &s.TopologySpreadConstraints[i+1+j]; later.TopologyKey == k.TopologyKey && later.WhenUnsatisfiable == k.WhenUnsatisfiable {
				errs.Add(p+".{topologyKey, whenUnsatisfiable}", validation.Duplicate, fmt.Sprintf("{%s, %s}", k.TopologyKey, k.WhenUnsatisfiable), "")
			}
		}
	}
	return errs
}

func validateToleration(at string, t *Toleration) validation.List {
	var errs validation.List
	if t.Key != "" {
		errs.Syntax(at+".key", t.Key, validation.CheckLabelKey)
	} else if t.Operator != TolerationExists {
		errs.Add(at+".operator", validation.Invalid, string(t.Operator),
			"operator must be Exists when `key` is empty, which means \"match all values and all keys\"")
	}
	if t.Seconds != nil && t.Effect != NoExecute {
		errs.Add(at+".effect", validation.Invalid, string(t.Effect), "effect must be 'NoExecute' when `tolerationSeconds` is set")
	}
	switch t.Operator {
	case TolerationEqual:
		errs.Syntax(at+".operator", t.Value, validation.CheckLabelValue)
	case TolerationExists:
		if t.Value != "" {
			errs.Add(at+".operator", validation.Invalid, t.Value, "value must be empty when `operator` is 'Exists'")
		}
	default:
		errs.Add(at+".operator", validation.NotSupported, string(t.Operator), `supported values: "Equal", "Exists"`)
	}
	if t.Effect != "" {
		errs.OneOf(at+".effect", string(t.Effect), taintEffects...)
	}
	return errs
}

const (
	required  = ".requiredDuringSchedulingIgnoredDuringExecution"
	preferred = ".preferredDuringSchedulingIgnoredDuringExecution"
)

func validateNodeAffinity(at string, a *NodeAffinity) validation.List {
	var errs validation.List
	if a.Required != nil {
		p := at + required + ".nodeSelectorTerms"
		if len(a.Required.Terms) == 0 {
			errs.Add(p, validation.Required, nil, "must have at least one node selector term")
		}
		errs.AtMost(p, len(a.Required.Terms), maxTerms)
		for i := range a.Required.Terms {
			errs = append(errs, validateNodeTerm(fmt.Sprintf("%s[%d]", p, i), &a.Required.Terms[i])...)
		}
	}
	errs.AtMost(at+preferred, len(a.Preferred), maxTerms)
	for i := range a.Preferred {
		p := fmt.Sprintf("%s%s[%d]", at, preferred, i)
		errs = append(errs, validateWeight(p, a.Preferred[i].Weight)...)
		errs = append(errs, validateNodeTerm(p+".preference", &a.Preferred[i].Term)...)
	}
	return errs
}

func validateWeight(at string, weight int32) validation.List {
	var errs validation.List
	if weight < 1 || weight > 100 {
		errs.Add(at+".weight", validation.Invalid, weight, "must be in the range 1-100")
	}
	return errs
}

func validateNodeTerm(at string, t *NodeTerm) validation.List {
	var errs validation.List
	errs.AtMost(at+".matchExpressions", len(t.Labels), maxRequirements)
	for i := range t.Labels {
		r := &t.Labels[i]
		p := fmt.Sprintf("%s.matchExpressions[%d]", at, i)
		errs.AtMost(p+".values", len(r.Values), maxValues)
		switch r.Operator {
		case NodeIn, NodeNotIn:
			if len(r.Values) == 0 {
				errs.Add(p+".values", validation.Required, nil, "must be specified when `operator` is 'In' or 'NotIn'")
			}
		case NodeExists, NodeDoesNotExist:
			if len(r.Values) > 0 {
				errs.Add(p+".values", validation.Forbidden, nil, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'")
			}
		case NodeGt, NodeLt:
			if len(r.Values) != 1 {
				errs.Add(p+".values", validation.Required, nil, "must be specified single value when `operator` is 'Lt' or 'Gt'")
			} else if _, err := strconv.ParseInt(r.Values[0], 10, 64); err != nil {
				errs.Add(p+".values[0]", validation.Invalid, r.Values[0], "for 'Gt', 'Lt' operators, the value must be an integer")
			}
		default:
			errs.Add(p+".operator", validation.Invalid, string(r.Operator), "not a valid selector operator")
		}
		errs.Syntax(p+".key", r.Key, validation.CheckLabelKey)
		if r.Operator == NodeIn || r.Operator == NodeNotIn {
			errs = append(errs, validateValues(p+".values", r.Values, validation.CheckLabelValue)...)
		}
	}
	errs.AtMost(at+".matchFields", len(t.Fields), maxRequirements)
	for i := range t.Fields {
		r := &t.Fields[i]
		p := fmt.Sprintf("%s.matchFields[%d]", at, i)
		switch r.Operator {
		case NodeIn, NodeNotIn:
			if len(r.Values) != 1 {
				errs.Add(p+".values", validation.Required, nil, "must be only one value when `operator` is 'In' or 'NotIn' for node field selector")
			}
		default:
			errs.Add(p+".operator", validation.Invalid, string(r.Operator), "not a valid selector operator")
		}
		if r.Key != FieldNodeName {
			errs.Add(p+".key", validation.Invalid, r.Key, "not a valid field selector key")
		} else {
			errs = append(errs, validateValues(p+".values", r.Values, validation.CheckSubdomain)...)
		}
	}
	return errs
}

func validateValues(at string, values []string, check func(string) string) validation.List {
	var errs validation.List
	for i, v := range values {
		errs.Syntax(fmt.Sprintf("%s[%d]", at, i), v, check)
	}
	return errs
}

func validatePodAffinity(at string, a *PodAffinity) validation.List {
	var errs validation.List
	errs.AtMost(at+required, len(a.Required), maxTerms)
	for i := range a.Required {
		errs = append(errs, validatePodTerm(fmt.Sprintf("%s%s[%d]", at, required, i), &a.Required[i])...)
	}
	errs.AtMost(at+preferred, len(a.Preferred), maxTerms)
	for i := range a.Preferred {
		p := fmt.Sprintf("%s%s[%d]", at, preferred, i)
		errs = append(errs, validateWeight(p, a.Preferred[i].Weight)...)
		errs = append(errs, validatePodTerm(p+".podAffinityTerm", &a.Preferred[i].Term)...)
	}
	return errs
}

func validatePodTerm(at string, t *PodTerm) validation.List {
	errs := validateOptionalSelector(at+".labelSelector", t.Selector)
	errs.AtMost(at+".namespaces", len(t.Namespaces), maxValues)
	errs = append(errs, validateValues(at+".namespaces", t.Namespaces, validation.CheckDNSLabel)...)
	if t.TopologyKey == "" {
		errs.Add(at+".topologyKey", validation.Required, nil, "can not be empty")
	}
	errs.Syntax(at+".topologyKey", t.TopologyKey, validation.CheckLabelKey)
	return errs
}

func validateOptionalSelector(at string, s *Selector) validation.List {
	if s == nil {
		return nil
	}
	var errs validation.List
	errs.AtMost(at+".matchLabels", len(s.Labels), maxRequirements)
	errs.AtMost(at+".matchExpressions", len(s.Expressions), maxRequirements)
	for i, e := range s.Expressions {
		p := fmt.Sprintf("%s.matchExpressions[%d].values", at, i)
		errs.AtMost(p, len(e.Values), maxValues)
		errs = append(errs, validateValues(p, e.Values, validation.CheckLabelValue)...)
	}
	return append(errs, ValidateSelector(at, s)...)
}

func validateSpread(at string, k *SpreadConstraint) validation.List {
	var errs validation.List
	if k.MaxSkew <= 0 {
		errs.Add(at+".maxSkew", validation.Invalid, k.MaxSkew, "must be greater than zero")
	}
	if k.TopologyKey == "" {
		errs.Add(at+".topologyKey", validation.Required, nil, "can not be empty")
	}
	errs.OneOf(at+".whenUnsatisfiable", string(k.WhenUnsatisfiable), "DoNotSchedule", "ScheduleAnyway")
	errs = append(errs, validateOptionalSelector(at+".labelSelector", k.Selector)...)
	if n := k.MinDomains; n != nil {
		if *n <= 0 {
			errs.Add(at+".minDomains", validation.Invalid, *n, "must be greater than zero")
		}
		if k.WhenUnsatisfiable != DoNotSchedule {
			errs.Add(at+".minDomains", validation.Invalid, *n,
				fmt.Sprintf("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not %s", k.WhenUnsatisfiable))
		}
	}
	errs.OneOfIfSet(at+".nodeAffinityPolicy", string(k.NodeAffinityPolicy), string(PolicyHonor), string(PolicyIgnore))
	errs.OneOfIfSet(at+".nodeTaintsPolicy", string(k.NodeTaintsPolicy), string(PolicyHonor), string(PolicyIgnore))
	return append(errs, validateMatchLabelKeys(at, k)...)
}

func validateMatchLabelKeys(at string, k *SpreadConstraint) validation.List {
	p := at + ".matchLabelKeys"
	var errs validation.List
	if len(k.MatchLabelKeys) > 0 && k.Selector == nil {
		errs.Add(p, validation.Forbidden, nil, "must not be specified when labelSelector is not set")
		return errs
	}
	errs.AtMost(p, len(k.MatchLabelKeys), maxRequirements)
	for i, key := range k.MatchLabelKeys {
		p := fmt.Sprintf("%s[%d]", p, i)
		errs.Syntax(p, key, validation.CheckLabelKey)
		_, inLabels := k.Selector.Labels[key]
		if inLabels || slices.ContainsFunc(k.Selector.Expressions, func(e SelectorExpression) bool { return e.Key == key }) {
			errs.Add(p, validation.Invalid, key, "exists in both matchLabelKeys and labelSelector")
		}
		if slices.Contains(k.MatchLabelKeys[:i], key) {
			errs.Add(p, validation.Duplicate, key, "")
		}
	}
	return errs
}

// Package endpoints computes the endpoints of each Service. These are the pods that match its
// selector, have an IP address, and have not succeeded or failed. A Service without a selector uses
// the Endpoints object that a user has stored, or the targets of the check that its annotation
// names.
//
// Normally only ready pods get traffic. There are three exceptions:
//   - If a Service with a cluster IP has no ready pod, it uses its terminating pods that still pass
//     their readiness probes.
//   - If it has no such pod either, it keeps using the pods on unreachable nodes. The fault may be
//     in the coordinator's own network.
//   - A pod on a Partitioned node gets traffic as long as no pod on another node can serve it. It
//     always gets that of its own node.
//
// # Endpoints are derived, not stored
//
// Table computes the endpoints in memory, from Services, pods and node verdicts, and updates them
// incrementally. A pod therefore leaves its Services as soon as the coordinator knows that it is
// unready, is deleted or has lost its node. Kubernetes stores an object for each Service instead,
// so every change of readiness costs another write, watch event and read.
//
// This has two costs. Derived endpoints have no stored revision, so a resumed watch receives the
// full state again. And every agent receives all endpoints of a changed Service, which is 40 KB for
// 1,000 pods.
package endpoints

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// member is a pod that Services may select.
type member struct {
	labels   map[string]string
	spec     *spec.PodSpec
	endpoint backend // the ports are unset, because they depend on the Service
	node     string
	revision int64
	// partitioned is true if the pod's node is Partitioned: the node reaches the coordinator, but
	// other nodes can't reach the node. If the node's agent then disconnects, the field stays true
	// until the node is declared Lost.
	partitioned bool
}

type backend struct {
	spec.Endpoint
	fallback
}

// fallback describes a pod that reports itself as ready, but is not a normal ready endpoint. Its
// fields give the reason.
type fallback struct {
	// terminating is true if the pod would be a ready endpoint, except that it is being deleted or
	// must leave its node.
	terminating bool
	// unreachable is true if the pod's node does not respond.
	unreachable bool
	// lastResort is true if the pod still gets traffic when its Service has no ready pods. It is
	// never set for a terminating pod. It is set if the pod's node is Unreachable. It is also set
	// if the node's failover is frozen (paused, because the coordinator itself may be at fault).
	lastResort bool
	// isolated is true if other nodes can't reach the pod's node, so the Service's clients may be
	// unable to reach the pod. Such a pod gets traffic from other nodes only if no other pod of the
	// Service can serve the traffic.
	isolated bool
}

// label is an index key that consists of a pod label and a namespace.
type label struct{ namespace, key, value string }

// entry is one Service with its endpoints.
type entry struct {
	service    *spec.Service      // nil if only an Endpoints object exists
	manual     *spec.Endpoints    // written by a user or derived from a check; nil if the Service has a selector
	stored     *spec.Endpoints    // written by a user, even if a selector or a check overrides it; or nil
	route      *spec.ServiceRoute // cached result of Table.Route; reset to nil when the endpoints change
	indexLabel label              // the key of this entry in Table.selecting
	members    map[string]backend // by the pod's name
	revision   int64              // store revision of the last change to the Service or its endpoints
	changed    time.Time          // when the watches were last told of a change
	// isolatedRoutes has the results of Table.IsolatedRoute by node. It is valid while route is
	// set.
	isolatedRoutes map[string]*spec.ServiceRoute
}

// Table contains the endpoints of all Services. It is safe for concurrent use.
type Table struct {
	// Serving returns the addresses of a check's targets, and whether each address may get traffic.
	// A check is an object that probes servers which muster does not run. Set Serving before
	// calling Run.
	Serving func(check spec.ObjectName) map[netip.Addr]bool

	cache *store.Cache
	// filled is closed once the table has been built for the first time.
	filled chan struct{}

	mu       sync.Mutex
	services map[string]map[string]*entry // by namespace and name
	// order has the names in services, by namespace and name.
	order ordered.Index[spec.ObjectName]
	// pods is keyed by namespace and name. It covers only namespaces that have Services.
	pods   map[string]map[string]*member
	byNode map[string]map[spec.ObjectName]bool
	// labelled is an index of pods by label. A pod is listed under each of its labels.
	labelled map[label]map[string]*member
	// selecting is an index of Services by label. A Service is listed under only one label of its
	// selector.
	selecting map[label]map[string]*entry
	revision  int64
	watches   map[*Watch]bool
}

// New returns an empty table, which Run fills.
func New(cache *store.Cache) *Table {
	return &Table{cache: cache, filled: make(chan struct{}), watches: map[*Watch]bool{}}
}

// Run keeps the table up to date until ctx ends.
func (t *Table) Run(ctx context.Context) error {
	t.cache.Follow(ctx, t.fill, func(c store.Changes) { t.apply(t.cache.View(), c) })
	return nil
}

// fill rebuilds the table from v. It reports all Services to the watches as changed, including
// Services that no longer exist.
func (t *Table) fill(v *store.View) {
	t.mu.Lock()
	defer t.mu.Unlock()
	dirty := t.namesLocked(ordered.Range{})
	t.services = map[string]map[string]*entry{}
	t.pods = map[string]map[string]*member{}
	t.byNode = map[string]map[spec.ObjectName]bool{}
	t.labelled = map[label]map[string]*member{}
	t.selecting = map[label]map[string]*entry{}
	for _, family := range []store.Family{store.Services, store.Endpoints} {
		for rec := range v.All(family) {
			dirty[rec.Key.ObjectName()] = true
		}
	}
	t.syncServicesLocked(v, maps.Keys(maps.Clone(dirty)), dirty)
	t.revision = v.Revision()
	select {
	case <-t.filled:
	default:
		close(t.filled)
	}
	t.notifyLocked(dirty)
}

func (t *Table) namesLocked(r ordered.Range) map[spec.ObjectName]bool {
	names := map[spec.ObjectName]bool{}
	for _, name := range t.order.Scan(r) {
		names[name] = true
	}
	return names
}

// Wait blocks until the table has been built for the first time. Until then, the table is empty.
// Wait fails only if ctx is canceled.
func (t *Table) Wait(ctx context.Context) error {
	if !wake.Wait(ctx, t.filled) {
		return ctx.Err()
	}
	return nil
}

func (t *Table) apply(v *store.View, changes store.Changes) {
	t.mu.Lock()
	defer t.mu.Unlock()
	pods, services := map[spec.ObjectName]bool{}, map[spec.ObjectName]bool{}
	for _, c := range changes.Changes {
		name := c.Key.ObjectName()
		switch family := c.Key.Family; {
		case fleet.IsPodRecord(c.Key):
			pods[name] = true
		case family == store.NodeStatus:
			maps.Copy(pods, t.byNode[c.Key.Name])
		case family == store.Services, family == store.Endpoints:
			services[name] = true
		}
	}
	dirty := map[spec.ObjectName]bool{}
	for name := range pods {
		t.syncPodLocked(v, name, dirty)
	}
	t.syncServicesLocked(v, maps.Keys(services), dirty)
	t.revision = max(t.revision, changes.Revision)
	t.notifyLocked(dirty)
}

// lookup reads a pod from v. It returns nil if the pod does not exist or is not bound.
// member.endpoint is empty if the pod has no IP address or has finished.
func lookup(v *store.View, name spec.ObjectName) *member {
	p, ok := fleet.LookupPod(v, name)
	if !ok || p.Binding == nil {
		return nil
	}
	m := &member{labels: p.Labels, spec: p.Spec, node: p.Node(), revision: p.Revision}
	st := p.LastStatus()
	if st.PodIP == "" || st.Phase.Final() {
		return m
	}
	hostname := cmp.Or(p.Spec.Hostname, p.Name)
	m.endpoint.Endpoint = spec.Endpoint{
		IP: st.PodIP, Ready: st.Ready() && !p.Deleting() && p.Stop == nil, Pod: p.Name, PodUID: p.UID, Hostname: hostname, Node: p.Node(),
	}
	node, ok := v.NodeStatus(m.node)
	nodeIsPartitioned := ok && node.Partition != "" && node.Verdict != spec.VerdictLost
	m.partitioned = nodeIsPartitioned && !p.ServesDespitePartition(node)
	unreachable := ok && !nodeIsPartitioned && (node.PodsNotReady || failover.Silent(node))
	if unreachable && st.Ready() {
		m.endpoint.lastResort = m.endpoint.Ready && (node.Verdict == spec.VerdictUnreachable || node.Frozen)
		m.endpoint.Ready = false
		m.endpoint.unreachable = true
	} else {
		m.endpoint.terminating = st.Ready() && !m.endpoint.Ready
	}
	return m
}

// syncPodLocked updates the table with a pod's state in v. It adds the Services whose endpoints
// have changed to the set dirty.
func (t *Table) syncPodLocked(v *store.View, name spec.ObjectName, dirty map[spec.ObjectName]bool) {
	if len(t.services[name.Namespace]) == 0 {
		return
	}
	was := t.pods[name.Namespace][name.Name]
	is := lookup(v, name)
	if was != nil {
		t.forgetLocked(name, was)
	}
	if is != nil {
		put(t.pods, name.Namespace, name.Name, is)
		put(t.byNode, is.node, name, true)
		for key, value := range is.labels {
			put(t.labelled, label{name.Namespace, key, value}, name.Name, is)
		}
	}
	for _, e := range t.candidatesLocked(name.Namespace, was, is) {
		if e.updatePod(name.Name, is, v.Revision()) {
			e.route = nil
			dirty[e.service.Key()] = true
		}
	}
}

// candidatesLocked returns the Services that might select any of the pods. Nil pods are ignored.
func (t *Table) candidatesLocked(namespace string, pods ...*member) map[string]*entry {
	found := map[string]*entry{}
	for _, m := range pods {
		if m == nil {
			continue
		}
		for key, value := range m.labels {
			maps.Copy(found, t.selecting[label{namespace, key, value}])
		}
	}
	return found
}

func (t *Table) forgetLocked(pod spec.ObjectName, m *member) {
	remove(t.pods, pod.Namespace, pod.Name)
	remove(t.byNode, m.node, pod)
	for key, value := range m.labels {
		remove(t.labelled, label{pod.Namespace, key, value}, pod.Name)
	}
}

func remove[A, B comparable, V any](m map[A]map[B]V, a A, b B) {
	delete(m[a], b)
	if len(m[a]) == 0 {
		delete(m, a)
	}
}

func put[A, B comparable, V any](m map[A]map[B]V, a A, b B, v V) {
	if m[a] == nil {
		m[a] = map[B]V{}
	}
	m[a][b] = v
}

// updatePod adds, updates or removes one pod, and reports whether the Service's endpoints changed.
func (e *entry) updatePod(pod string, m *member, revision int64) bool {
	was, had := e.members[pod]
	is, has := endpoint(e.service, m)
	stillAbsent := !has && !had
	unchanged := has && had && is.Equal(was.Endpoint) && is.fallback == was.fallback
	switch {
	case stillAbsent || unchanged:
		return false
	case has:
		e.members[pod] = is
		e.revision = max(e.revision, m.revision)
	default:
		delete(e.members, pod)
		e.revision = max(e.revision, revision)
	}
	return true
}

// syncServicesLocked updates the table with the state of the named Services in v. When a namespace
// gets its first Service, it also loads the pods of that namespace.
func (t *Table) syncServicesLocked(v *store.View, names iter.Seq[spec.ObjectName], dirty map[spec.ObjectName]bool) {
	first := map[string]bool{}
	for name := range names {
		if len(t.services[name.Namespace]) == 0 {
			first[name.Namespace] = true
		}
		t.syncServiceLocked(v, name, dirty)
	}
	if len(first) == 0 {
		return
	}
	for rec := range v.All(store.Pods) {
		if first[rec.Key.Namespace] {
			t.syncPodLocked(v, rec.Key.ObjectName(), dirty)
		}
	}
}

// syncServiceLocked recomputes the endpoints of one Service. It removes them if v has neither a
// Service nor Endpoints of that name.
func (t *Table) syncServiceLocked(v *store.View, name spec.ObjectName, dirty map[spec.ObjectName]bool) {
	s, revision, _ := store.Get[*spec.Service](v, store.Services.Key(name))
	manual, changed, _ := store.Get[*spec.Endpoints](v, store.Endpoints.Key(name))
	if old := t.services[name.Namespace][name.Name]; old != nil {
		remove(t.selecting, old.indexLabel, name.Name)
		dirty[name] = true
	}
	if s == nil && manual == nil {
		remove(t.services, name.Namespace, name.Name)
		t.order.Delete(ordered.Key(name.Namespace, name.Name))
		if len(t.services[name.Namespace]) == 0 {
			for pod, m := range t.pods[name.Namespace] {
				t.forgetLocked(spec.ObjectName{Namespace: name.Namespace, Name: pod}, m)
			}
		}
		return
	}
	e := &entry{service: s, manual: manual, stored: manual, revision: max(revision, changed)}
	put(t.services, name.Namespace, name.Name, e)
	t.order.Set(ordered.Key(name.Namespace, name.Name), name)
	dirty[name] = true
	if s != nil && s.Annotations[spec.AnnotationCheck] != "" {
		e.indexLabel = checkLabel(name.Namespace, s.Annotations[spec.AnnotationCheck])
		e.manual = t.checkEndpoints(s)
		put(t.selecting, e.indexLabel, name.Name, e)
	}
	if s == nil || !s.Spec.SelectsPods() {
		return
	}
	uses := func(l label) int { return len(t.labelled[l]) + len(t.selecting[l]) }
	// Index the Service by the least common label of its selector, so that fewer pods need to be
	// checked.
	for key, value := range s.Spec.Selector {
		if l := (label{name.Namespace, key, value}); e.indexLabel == (label{}) || uses(l) < uses(e.indexLabel) {
			e.indexLabel = l
		}
	}
	put(t.selecting, e.indexLabel, name.Name, e)
	e.manual = nil
	e.members = map[string]backend{}
	for pod, m := range t.labelled[e.indexLabel] {
		e.updatePod(pod, m, revision)
	}
}

// checkLabel returns the key in Table.selecting for the Services whose endpoints are the targets of
// the given check. The result can't collide with the label of a pod, because label.key is empty in
// the result.
func checkLabel(namespace, check string) label { return label{namespace: namespace, value: check} }

// checkEndpoints returns the endpoints of a Service whose annotation names a check. The endpoints
// are the addresses that the check probes.
func (t *Table) checkEndpoints(s *spec.Service) *spec.Endpoints {
	out := &spec.Endpoints{Meta: s.Meta}
	var ports []spec.EndpointPort
	for _, p := range s.Spec.Ports {
		ports = append(ports, spec.EndpointPort{Name: p.Name, Protocol: p.Protocol, Port: cmp.Or(p.Target.Number, p.Port)})
	}
	serving := t.Serving(spec.ObjectName{Namespace: s.Namespace, Name: s.Annotations[spec.AnnotationCheck]})
	for _, ip := range slices.SortedFunc(maps.Keys(serving), netip.Addr.Compare) {
		if s.Spec.Accepts(ip) {
			out.Endpoints = append(out.Endpoints, spec.Endpoint{IP: ip.String(), Ready: serving[ip] || s.Spec.PublishNotReady, Ports: ports})
		}
	}
	return out
}

// ChecksChanged recomputes the endpoints of the Services whose annotation names one of the given
// checks.
func (t *Table) ChecksChanged(checks map[spec.ObjectName]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	dirty := map[spec.ObjectName]bool{}
	for check := range checks {
		for _, e := range t.selecting[checkLabel(check.Namespace, check.Name)] {
			e.manual = t.checkEndpoints(e.service)
			e.route = nil
			e.revision = max(e.revision, t.revision)
			dirty[e.service.Key()] = true
		}
	}
	t.notifyLocked(dirty)
}

// endpoint returns the pod's endpoint in a Service, or false if the pod has no address or is not
// selected.
func endpoint(s *spec.Service, m *member) (backend, bool) {
	if m == nil || m.endpoint.IP == "" || !(spec.Selector{Labels: s.Spec.Selector}).Matches(m.labels) {
		return backend{}, false
	}
	e := m.endpoint
	// Kubernetes gives an endpoint a host name only if the pod sets spec.hostname, and its
	// spec.subdomain is the Service's name. muster also gives a host name to the endpoints of other
	// pods, and marks that name as an alias. A pod with a different subdomain gets none.
	e.HostnameIsAlias = m.spec.Hostname == "" || m.spec.Subdomain != s.Name
	if m.spec.Subdomain != "" && m.spec.Subdomain != s.Name {
		e.Hostname = ""
	}
	e.Ready = e.Ready || s.Spec.PublishNotReady
	serves := e.Ready || e.terminating
	e.isolated = m.partitioned && serves && !s.Spec.PublishNotReady && !onlyLocalTraffic(&s.Spec)
	for i := range s.Spec.Ports {
		p := &s.Spec.Ports[i]
		if number, ok := m.spec.PortOf(p); ok {
			e.Ports = append(e.Ports, spec.EndpointPort{Name: p.Name, Protocol: p.Protocol, Port: number})
		}
	}
	return e, true
}

// onlyLocalTraffic reports whether each node forwards a Service's traffic only to its own pods.
func onlyLocalTraffic(s *spec.ServiceSpec) bool {
	externalIsLocal := !s.HasNodePorts() || s.ExternalPolicy == spec.TrafficLocal
	return s.NeedsAddress() && s.InternalPolicy == spec.TrafficLocal && externalIsLocal
}

// drains reports whether a pod is terminating, and may still get the Service's traffic.
func (e *entry) drains(b backend) bool { return b.terminating && e.service.Spec.NeedsAddress() }

// hasReachableBackend reports whether the Service has a pod that can serve traffic and that other
// nodes can reach (see fallback.isolated).
func (e *entry) hasReachableBackend() bool {
	for _, b := range e.members {
		serves := b.Ready || e.drains(b)
		if serves && !b.isolated {
			return true
		}
	}
	return false
}

// meta returns the metadata of the Service's Endpoints object.
func (e *entry) meta() *spec.Meta {
	// An overridden object still exists. Clients need its metadata to find and delete it.
	if e.stored != nil {
		return &e.stored.Meta
	}
	return &e.service.Meta
}

// endpoints returns the Service's Endpoints object. ok is false if the Service has no selector and
// the user has not created Endpoints for it.
func (e *entry) endpoints() (out spec.Endpoints, ok bool) {
	switch {
	case e.manual != nil:
		out.Endpoints = slices.Clone(e.manual.Endpoints)
	case e.service.Spec.SelectsPods():
		reachable := e.hasReachableBackend()
		for _, b := range e.members {
			if b.isolated && reachable {
				b.Ready = false
			}
			out.Endpoints = append(out.Endpoints, b.Endpoint)
		}
		slices.SortFunc(out.Endpoints, func(a, b spec.Endpoint) int { return cmp.Or(cmp.Compare(a.IP, b.IP), cmp.Compare(a.Pod, b.Pod)) })
	default:
		return out, false
	}
	out.Meta = *e.meta()
	out.Revision = e.revision
	return out, true
}

// Route returns what nodes need to forward traffic to a Service, or nil if the Service does not
// exist. The result is shared and must not be modified.
func (t *Table) Route(name spec.ObjectName) *spec.ServiceRoute {
	t.mu.Lock()
	defer t.mu.Unlock()
	route, _ := t.routesLocked(name)
	return route
}

// IsolatedRoute returns what a Partitioned node with a ready pod of the Service uses instead of
// Route. It returns nil for all other nodes.
// The result is shared and must not be modified.
func (t *Table) IsolatedRoute(name spec.ObjectName, node string) *spec.ServiceRoute {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, isolated := t.routesLocked(name)
	return isolated[node]
}

func (t *Table) routesLocked(name spec.ObjectName) (common *spec.ServiceRoute, isolated map[string]*spec.ServiceRoute) {
	e := t.services[name.Namespace][name.Name]
	if e == nil || e.service == nil {
		return nil, nil
	}
	if e.route == nil {
		e.route = e.newRoute()
		e.isolatedRoutes = map[string]*spec.ServiceRoute{}
		for _, b := range e.members {
			if b.isolated && b.Ready && e.isolatedRoutes[b.Node] == nil {
				e.isolatedRoutes[b.Node] = e.newIsolatedRoute(b.Node)
			}
		}
	}
	return e.route, e.isolatedRoutes
}

// newIsolatedRoute derives the route for a Partitioned node from e.route.
//
// The node's clients may reach no other node, so its own ready pods replace the other endpoints.
// The others stay if no own pod serves all ports. They also stay in a headless Service, whose
// clients choose for themselves and need the names of all pods.
func (e *entry) newIsolatedRoute(node string) *spec.ServiceRoute {
	r := *e.route
	r.Endpoints = nil
	for _, b := range e.members {
		if b.Node == node && b.Ready {
			b.Pod, b.PodUID = "", ""
			r.Endpoints = append(r.Endpoints, b.Endpoint)
		}
	}
	others := slices.DeleteFunc(slices.Clone(e.route.Endpoints), func(x spec.Endpoint) bool { return x.Node == node })
	servesAllPorts := func(x spec.Endpoint) bool { return len(x.Ports) == len(r.Ports) }
	if e.service.Spec.NeedsAddress() && slices.ContainsFunc(r.Endpoints, servesAllPorts) {
		r.Unreachable = max(r.Unreachable, int32(len(others)))
	} else {
		r.Endpoints = append(r.Endpoints, others...)
	}
	slices.SortFunc(r.Endpoints, func(a, b spec.Endpoint) int {
		return cmp.Or(cmp.Compare(a.IP, b.IP), cmp.Compare(a.Hostname, b.Hostname))
	})
	return &r
}

func (e *entry) newRoute() *spec.ServiceRoute {
	s := &e.service.Spec
	if s.Type == spec.ServiceExternalName {
		return &spec.ServiceRoute{ExternalName: s.ExternalName}
	}
	r := &spec.ServiceRoute{
		ClusterIP: s.Address(), Affinity: time.Duration(s.AffinitySeconds) * time.Second,
		InternalLocal: s.InternalPolicy == spec.TrafficLocal, ExternalLocal: s.ExternalPolicy == spec.TrafficLocal,
	}
	all, _ := e.endpoints()
	reachable := e.hasReachableBackend()
	for _, x := range all.Endpoints {
		b := e.members[x.Pod]
		usesLastResort := b.lastResort && !reachable
		sent := x
		sent.Pod, sent.PodUID = "", ""
		switch {
		case b.isolated && reachable:
			r.Unreachable++
		case x.Ready || usesLastResort:
			sent.Ready = true
			r.Endpoints = append(r.Endpoints, sent)
		case e.drains(b):
			r.Terminating = append(r.Terminating, sent)
		case b.unreachable:
			r.Unreachable++
		}
	}
	for _, p := range s.Ports {
		direct := targetPort(&p, all.Endpoints)
		r.Ports = append(r.Ports, spec.RoutePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port, NodePort: p.NodePort, DirectPort: direct})
	}
	return r
}

// HasSubstitute reports whether another ready pod can take over the given pod's traffic, in at
// least one of its Services.
func (t *Table) HasSubstitute(pod spec.ObjectName) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.candidatesLocked(pod.Namespace, t.pods[pod.Namespace][pod.Name]) {
		_, selected := e.members[pod.Name]
		for name, b := range e.members {
			if selected && b.Ready && !b.isolated && name != pod.Name {
				return true
			}
		}
	}
	return false
}

// targetPort returns the pod port to which a Service port forwards. It takes the number from the
// first endpoint that serves the Service port. If there is no such endpoint, it returns
// p.Target.Number if set, or else p.Port.
func targetPort(p *spec.ServicePort, endpoints []spec.Endpoint) int32 {
	for i := range endpoints {
		if port, ok := endpoints[i].TargetPort(spec.RoutePort{Name: p.Name, Protocol: p.Protocol}); ok {
			return port
		}
	}
	return cmp.Or(p.Target.Number, p.Port)
}

// Get returns the endpoints of one Service, and reports whether its Endpoints object exists.
func (t *Table) Get(name spec.ObjectName) (spec.Endpoints, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.services[name.Namespace][name.Name]
	if e == nil {
		return spec.Endpoints{}, false
	}
	return e.endpoints()
}

// ChangeTime returns the time.Now of the last change of a Service's endpoints, and reports whether
// the Table knows the Service.
func (t *Table) ChangeTime(name spec.ObjectName) (time.Time, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.services[name.Namespace][name.Name]; e != nil {
		return e.changed, true
	}
	return time.Time{}, false
}

// Scan returns the matching Endpoints of a range. Their keys consist of the namespace and the name.
// It also returns the store revision that the table has reached.
func (t *Table) Scan(r ordered.Range, match func(*spec.Meta) bool) (all iter.Seq2[string, spec.Endpoints], revision int64) {
	read := func(name spec.ObjectName) (spec.Endpoints, bool) {
		if e := t.services[name.Namespace][name.Name]; e != nil && match(e.meta()) {
			return e.endpoints()
		}
		return spec.Endpoints{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return ordered.Read(t.order.Scan(r), ordered.With(&t.mu), read), t.revision
}

// Watch collects the names of Services whose endpoints may have changed.
type Watch struct {
	t     *Table
	c     chan struct{}
	dirty map[spec.ObjectName]bool // guarded by t.mu
}

// Watch starts a watch. The first call of Take returns the existing Services in the range. The
// caller must close the watch.
func (t *Table) Watch(initial ordered.Range) *Watch {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := &Watch{t: t, c: make(chan struct{}, 1), dirty: t.namesLocked(initial)}
	t.watches[w] = true
	return w
}

// Close ends the watch.
func (w *Watch) Close() {
	w.t.mu.Lock()
	defer w.t.mu.Unlock()
	delete(w.t.watches, w)
}

// C returns a channel that is notified when Take has new results.
func (w *Watch) C() <-chan struct{} { return w.c }

// Take returns the sorted names of the Services that may have changed since the last call. It also
// returns the store revision that the Table has reached.
func (w *Watch) Take() ([]spec.ObjectName, int64) {
	w.t.mu.Lock()
	dirty := w.dirty
	revision := w.t.revision
	w.dirty = map[spec.ObjectName]bool{}
	w.t.mu.Unlock()
	names := slices.SortedFunc(maps.Keys(dirty), spec.ObjectName.Compare)
	return names, revision
}

func (t *Table) notifyLocked(dirty map[spec.ObjectName]bool) {
	if len(dirty) == 0 {
		return
	}
	for name := range dirty {
		if e := t.services[name.Namespace][name.Name]; e != nil {
			e.changed = time.Now()
		}
	}
	for w := range t.watches {
		maps.Copy(w.dirty, dirty)
		wake.Notify(w.c)
	}
}

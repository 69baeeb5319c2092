package dns

import "github.com/musterhq/muster/internal/model/spec"

// Records transfers the content of one Names to another. Processes of different versions exchange it as JSON, so the fields of Records and
// of spec.ServiceRoute must keep their names and types.
type Records struct {
	// Full means that Services lists every Service. Otherwise it lists the changes.
	Full bool
	// Virtual is true if cluster IPs work on the node.
	Virtual  bool
	Services []Service
}

// Service is one entry of Records. Route is nil if the Service was deleted.
type Service struct {
	Name  spec.ObjectName
	Route *spec.ServiceRoute
}

// Changed returns a channel that is notified by Update and SetVirtual.
func (n *Names) Changed() <-chan struct{} { return n.changed }

// Take returns the changes that Update has made since the last call, or all Services if all is true. It returns nil until n has the
// full list of Services.
func (n *Names) Take(all bool) *Records {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.known {
		return nil
	}
	r := &Records{Full: all || n.replaced, Virtual: n.virtual}
	if r.Full {
		for namespace, routes := range n.all {
			for name, route := range routes {
				r.Services = append(r.Services, Service{spec.ObjectName{Namespace: namespace, Name: name}, route})
			}
		}
	} else {
		for name, route := range n.pending {
			r.Services = append(r.Services, Service{name, route})
		}
	}
	n.replaced = false
	clear(n.pending)
	return r
}

// Apply stores the result of another Names' Take. It ignores nil.
func (n *Names) Apply(r *Records) {
	if r == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.virtual = r.Virtual
	if r.Full {
		n.resetLocked()
	}
	for _, s := range r.Services {
		n.setLocked(s.Name, s.Route)
	}
}

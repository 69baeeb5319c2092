package dns

import "github.com/musterhq/muster/internal/model/spec"

// Records is a message that copies Services from one [Names] value to another. Processes of
// different versions exchange it as JSON, so the fields of Records and of spec.ServiceRoute must
// keep their names and types.
type Records struct {
	// Full is true if Services lists every Service. If it is false, Services lists only the
	// Services that have changed.
	Full bool `json:"Full"`
	// Virtual is true if cluster IPs work on the node.
	Virtual  bool      `json:"Virtual"`
	Services []Service `json:"Services"`
}

// Service is one entry of Records. Route is nil if the Service was deleted.
type Service struct {
	Name  spec.ObjectName    `json:"Name"`
	Route *spec.ServiceRoute `json:"Route"`
}

// Changed returns a channel that is notified by Update and SetVirtual.
func (n *Names) Changed() <-chan struct{} { return n.changed }

// Take returns the changes that Update has made since the last call of Take. If the parameter all
// is true, Take returns every Service instead. It returns nil until n has received the full list of
// Services.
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

// Apply stores the Services in r, which Take has returned for another [Names] value. It does
// nothing if r is nil.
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

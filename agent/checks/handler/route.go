package handler

import (
	"context"
	"net/netip"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// FindRoute finds the routers on the way to an address of a target, if the node's policy allows
// that. It may wait for up to 40 s, and then takes up to 60 s. If the search can't run, the
// result's message gives the reason.
func (h *Handlers) FindRoute(ctx context.Context, target *check.Target, address string) *check.Path {
	ip, err := netip.ParseAddr(address)
	refuse := func(message string) *check.Path { return &check.Path{Time: time.Now(), Message: message} }
	switch {
	case !h.cfg.Trace:
		return refuse(check.NoTrace)
	case target.Handler == check.HandlerExec:
		return refuse("a plugin opens its own connections")
	case target.Handler == check.HandlerDNS && target.Port == spec.TunnelPort:
		return refuse(errTunnelPort.Error())
	case h.usesProxy(target):
		return refuse("the node reaches the target through a proxy")
	case err != nil:
		return refuse("the attempt has no address")
	}
	ip = ip.Unmap()
	if denial := h.access.check(ip); denial != nil {
		return &check.Path{Time: time.Now(), Address: address, Message: denial.message}
	}
	path := h.routes.Find(ctx, target, ip)
	path.Address = address
	return path
}

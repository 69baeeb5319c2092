package api

import (
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func (a *API) services() *resource {
	return &resource{API: a, kind: kind.Service, reserve: a.reserveAddresses, warn: func(s spec.Object) []validation.FieldError {
		return append(a.proxyWarning(s), a.checkWarning(s.(*spec.Service))...)
	}}
}

// uncertainFor is how long a Service's addresses and ports stay reserved if it is unknown whether
// the Service was stored. It is much longer than the store's timeouts.
const uncertainFor = 5 * time.Minute

func (a *API) reserveAddresses(object spec.Object) (done func(error), err error) {
	s := object.(*spec.Service)
	release, refused := a.allocator.Reserve(s)
	if refused != nil {
		return nil, &InvalidError{Object: "service/" + s.Name, Fields: []validation.FieldError{*refused}}
	}
	return func(err error) {
		if err == nil || errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrFull) || errors.Is(err, store.ErrTooLarge) {
			release()
		} else {
			time.AfterFunc(uncertainFor, release)
		}
	}, nil
}

// proxyWarning returns a warning if the Service needs a cluster IP and the Service proxy is not
// ready on some nodes.
func (a *API) proxyWarning(s spec.Object) []validation.FieldError {
	v := a.deps.Cache.View()
	count := 0
	example := ""
	for rec := range v.All(store.NodeInfo) {
		if why := rec.Value.(*spec.NodeInfo).ServiceProxyUnavailable; why != "" {
			this := rec.Key.Name + ": " + why
			count++
			if example == "" || this < example {
				example = this
			}
		}
	}
	if count == 0 || !s.(*spec.Service).Spec.NeedsAddress() {
		return nil
	}
	const format = "virtual addresses and node ports do not work on %d of %d nodes (%s); " +
		"there the name resolves to the pods, and clients have to dial the targetPort"
	message := fmt.Sprintf(format, count, v.Len(store.NodeInfo), example)
	return []validation.FieldError{{Path: "spec.clusterIP", Warning: true, Message: message}}
}

package spec

import (
	"reflect"
	"slices"
	"strings"
)

// ValidateCheckTemplate validates a check without targets, from which "muster discover" makes others. It needs no name and no defaults.
func ValidateCheckTemplate(check Check) []FieldError {
	if len(check.Spec.Targets) > 0 {
		return []FieldError{{Path: "spec.targets", Kind: Forbidden, Message: "the source gives the targets"}}
	}
	check.Name = "template"
	DefaultCheck(&check)
	c := checkChecker{&checker{errs: slices.DeleteFunc(ValidateCheck(&check), func(e FieldError) bool { return e.Path == "spec.targets" })}}
	for _, protocol := range protocols {
		if protocol.hasSettings(&check.Spec.Probe) {
			protocol.validate(c, "spec."+string(protocol.handler), &check.Spec.Probe)
		}
	}
	return c.errs
}

// KeepOnly removes the settings that the handler does not accept, so that one template serves all handlers.
func (p *CheckProbe) KeepOnly(handler CheckHandler) {
	for field, value := range reflect.ValueOf(p).Elem().Fields() {
		if other := CheckHandler(strings.ToLower(field.Name)); other != handler && other.protocol().schemes != nil {
			value.SetZero()
		}
	}
	if !handler.UsesTLS() {
		p.TLS = nil
	}
}

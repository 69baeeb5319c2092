package check

import (
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// ValidateTemplate validates a template, which is a check without targets. "muster discover"
// creates checks from it. The template needs no name, and the caller need not apply the defaults
// first.
func ValidateTemplate(check Check) []validation.FieldError {
	if len(check.Spec.Targets) > 0 {
		return []validation.FieldError{{Path: "spec.targets", Kind: validation.Forbidden, Message: "the source gives the targets"}}
	}
	check.Name = "template"
	Default(&check)
	errs := slices.DeleteFunc(Validate(&check), func(e validation.FieldError) bool { return e.Path == "spec.targets" })
	for _, protocol := range protocols {
		if protocol.hasSettings(&check.Spec.Probe) {
			errs = append(errs, protocol.validate("spec."+string(protocol.handler), &check.Spec.Probe)...)
		}
	}
	return errs
}

// KeepOnly removes all settings that the given handler does not accept. A template can therefore
// have settings for several handlers, and each check that is made from it keeps only its own.
func (p *Probe) KeepOnly(handler spec.CheckHandler) {
	for field, value := range reflect.ValueOf(p).Elem().Fields() {
		if other := spec.CheckHandler(strings.ToLower(field.Name)); other != handler && protocolOf(other).schemes != nil {
			value.SetZero()
		}
	}
	if handler != HandlerHTTP {
		p.HTTPSteps = nil
	}
	if !p.needsEnv(handler) {
		p.Env = nil
	}
	isPlainDatabase := handler == HandlerDatabase && !p.Database.requiresTLS()
	if !UsesTLS(handler) || isPlainDatabase {
		p.TLS = nil
	}
}

// needsEnv reports whether Env can matter to a probe that has only the settings of the handler. A
// template's Secret for HTTP must not go to the nodes of its other checks, or make those checks
// confidential.
func (p *Probe) needsEnv(handler spec.CheckHandler) bool {
	// A plugin gets all variables, and sentTexts lacks some fields of a login.
	if handler == HandlerHTTP || handler == HandlerExec {
		return true
	}
	withoutEnv := *p
	withoutEnv.Env = nil
	// The text "$$(" counts too, because it has another meaning without Env.
	return slices.ContainsFunc(withoutEnv.sentTexts(), func(field sentText) bool { return strings.Contains(field.text, "$(") })
}

package check

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

const (
	// maxEnvBytes limits the values of all variables in Env together, after their expansion.
	// Without a limit, each variable could repeat the one before it many times, and a small
	// manifest would fill the memory of a node.
	maxEnvBytes = 64 << 10
	// maxVariableName limits the name of a variable, in bytes, so that it fits into a message.
	maxVariableName = 63
)

// EnvValues returns the values of the variables in Env, by name. secrets has the values of Secrets
// by "NAME/KEY". The errors name a variable, and never its value.
func (p *Probe) EnvValues(secrets map[string][]byte) (map[string]string, error) {
	if len(p.Env) == 0 {
		return nil, nil
	}
	values := map[string]string{}
	size := 0
	for _, variable := range p.Env {
		value, err := p.valueOf(variable, values, secrets)
		if err != nil {
			return nil, fmt.Errorf("env %s: %w", variable.Name, err)
		}
		size += len(value)
		if size > maxEnvBytes {
			return nil, fmt.Errorf("env %s: the values of all variables may have at most %d bytes", variable.Name, maxEnvBytes)
		}
		values[variable.Name] = value
	}
	return values, nil
}

func (p *Probe) valueOf(variable EnvVar, earlier map[string]string, secrets map[string][]byte) (string, error) {
	ref := variable.Secret
	if ref == nil {
		return p.Expand(variable.Value, earlier, Verbatim)
	}
	value, exists := secrets[ref.String()]
	if !exists {
		return "", fmt.Errorf("the Secret %s does not exist, or has no key %q", ref.Name, ref.Key)
	}
	return string(value), nil
}

// validateEnv validates the variables themselves. Each protocol validates the texts that use them.
// The handler is "" if it is unknown.
func validateEnv(handler spec.CheckHandler, p *Probe) validation.List {
	const at = "spec.env"
	if len(p.Env) == 0 {
		return nil
	}
	var errs validation.List
	if protocolOf(handler).ignoresEnv {
		errs.Add(at, validation.Forbidden, nil, fmt.Sprintf("the handler %s has no field that can use a variable", handler))
		return errs
	}
	var earlier []string
	errs = validateItems(at, p.Env, func(at string, variable EnvVar) validation.List {
		errs := p.validateEnvVar(at, variable, earlier)
		earlier = append(earlier, variable.Name)
		return errs
	})
	if len(errs) > 0 {
		return errs
	}
	// The values of Secrets are unknown here, so they count as empty. The agent applies the same
	// limit to the real values.
	empty := map[string][]byte{}
	for _, ref := range p.SecretKeys() {
		empty[ref.String()] = nil
	}
	if _, err := p.EnvValues(empty); err != nil {
		errs.Add(at, validation.TooLong, nil, err.Error())
	}
	return errs
}

func (p *Probe) validateEnvVar(at string, variable EnvVar, earlier []string) validation.List {
	var errs validation.List
	errs.RequiredSyntax(at+".name", variable.Name, checkVariableName)
	if slices.Contains(earlier, variable.Name) {
		errs.Add(at+".name", validation.Duplicate, variable.Name, "")
	}
	errs = append(errs, validateShortText(at+".value", variable.Value)...)
	errs = append(errs, p.validateVariables(at+".value", variable.Value, earlier)...)
	return append(errs, validateValueFrom(at+".valueFrom", variable.Secret, variable.Value)...)
}

var wholeVariableName = regexp.MustCompile(`^` + variableName + `$`)

// checkVariableName returns "" if a text can refer to a variable with this name, and otherwise an
// error message.
func checkVariableName(name string) string {
	if len(name) <= maxVariableName && wholeVariableName.MatchString(name) {
		return ""
	}
	return fmt.Sprintf("must have up to %d letters, digits, '_', '-' or '.', and must not begin with a digit", maxVariableName)
}

// validateValueFrom validates the Secret of a header or a variable. ref may be nil. The parameter
// value is the field next to it.
func validateValueFrom(at string, ref *SecretKeyRef, value string) validation.List {
	if ref == nil {
		return nil
	}
	var errs validation.List
	if value != "" {
		errs.Add(at, validation.Invalid, nil, "may not be specified when `value` is not empty")
	}
	errs.RequiredSyntax(at+".secretKeyRef.name", ref.Name, validation.CheckSubdomain)
	errs.RequiredSyntax(at+".secretKeyRef.key", ref.Key, spec.CheckConfigKey)
	return errs
}

// CheckPluginVariable returns "" if a plugin may get a variable with this name, and otherwise an
// error message. Names such as LD_PRELOAD, BASH_ENV and PERL5OPT would let an editor run any code.
// No list of those is complete, so the function lists the safe names.
func CheckPluginVariable(name string) string {
	if strings.HasPrefix(name, "CHECK_") || slices.Contains([]string{"PGPASSWORD", "MYSQL_PWD", "REDISCLI_AUTH"}, name) {
		return ""
	}
	return "a plugin gets only PGPASSWORD, MYSQL_PWD, REDISCLI_AUTH and names that begin with CHECK_"
}

// OwnVariable returns the name of the first variable in a text that Env or a step sets, or "".
func (p *Probe) OwnVariable(text string) string {
	used := p.Variables(text)
	own := p.envNames()
	for _, step := range p.HTTPSteps {
		for _, extraction := range step.Extract {
			own = append(own, extraction.Name)
		}
	}
	for _, name := range used {
		if slices.Contains(own, name) {
			return name
		}
	}
	return ""
}

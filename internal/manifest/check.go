package manifest

import (
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/util/jsonpath"

	"github.com/musterhq/muster/internal/spec"
)

// CheckForm converts checks. docs/checks.md describes the fields.
var CheckForm = Register[Check]("muster.dev/v1", mapCheck, withDefaults(spec.DefaultCheck, validateCheck))

// Check is the schema of a check's manifest. The field names come from Kubernetes' probes, and otherwise from blackbox_exporter.
type Check struct {
	metav1.TypeMeta `json:",inline"`
	Metadata        metav1.ObjectMeta `json:"metadata"`
	Status          map[string]any    `json:"status"`
	Spec            struct {
		Targets                []string `json:"targets"`
		PeriodSeconds          int32    `json:"periodSeconds"`
		TimeoutSeconds         int32    `json:"timeoutSeconds"`
		FailureThreshold       int32    `json:"failureThreshold"`
		SuccessThreshold       int32    `json:"successThreshold"`
		WarnAfter              string   `json:"warnAfter"`
		CertificateWarningDays int32    `json:"certificateWarningDays"`
		IPFamily               string   `json:"ipFamily"`
		DependsOn              string   `json:"dependsOn"`
		Alert                  bool     `json:"alert"`
		AlertAfterSeconds      int32    `json:"alertAfterSeconds"`
		From                   struct {
			Nodes             int32             `json:"nodes"`
			Quorum            int32             `json:"quorum"`
			NodeSelector      map[string]string `json:"nodeSelector"`
			SecretsOnOutposts bool              `json:"secretsOnOutposts"`
		} `json:"from"`
		TLSConfig struct {
			SecretName         string `json:"secretName"`
			ServerName         string `json:"serverName"`
			InsecureSkipVerify bool   `json:"insecureSkipVerify"`
		} `json:"tlsConfig"`
		HTTP httpSchema `json:"http"`
		TCP  struct {
			QueryResponse []struct {
				Expect   string `json:"expect"`
				Send     string `json:"send"`
				StartTLS bool   `json:"starttls"`
			} `json:"queryResponse"`
		} `json:"tcp"`
		DNS struct {
			QueryName               string   `json:"queryName"`
			QueryType               string   `json:"queryType"`
			ValidRcodes             []string `json:"validRcodes"`
			FailIfNoneMatchesRegexp []string `json:"failIfNoneMatchesRegexp"`
		} `json:"dns"`
		GRPC struct {
			Service string `json:"service"`
		} `json:"grpc"`
		Exec struct {
			Command []string `json:"command"`
		} `json:"exec"`
	} `json:"spec"`
}

type httpSchema struct {
	Method      string `json:"method"`
	HTTPHeaders []struct {
		Name      string `json:"name"`
		Value     string `json:"value"`
		ValueFrom struct {
			SecretKeyRef struct {
				Name string `json:"name"`
				Key  string `json:"key"`
			} `json:"secretKeyRef"`
		} `json:"valueFrom"`
	} `json:"httpHeaders"`
	Body                       string   `json:"body"`
	FollowRedirects            bool     `json:"followRedirects"`
	ValidStatusCodes           []int32  `json:"validStatusCodes"`
	FailIfBodyMatchesRegexp    []string `json:"failIfBodyMatchesRegexp"`
	FailIfBodyNotMatchesRegexp []string `json:"failIfBodyNotMatchesRegexp"`
	JSON                       []struct {
		Path   string `json:"path"`
		Equals any    `json:"equals"`
	} `json:"json"`
}

func mapCheck(m *Mapper, c *spec.Check) {
	m.Ignore("status")
	m = m.Object("spec")
	s := &c.Spec
	m.Field("targets", &s.Targets)
	mapCheckProbe(m, &s.Probe)
	from := m.Object("from")
	from.Field("nodes", &s.From.Nodes)
	from.Field("quorum", &s.From.Quorum)
	from.Field("nodeSelector", &s.From.NodeSelector)
	from.Field("secretsOnOutposts", &s.From.SecretsOnOutposts)
	m.Field("dependsOn", &s.DependsOn)
	m.negated("alert", &s.NoAlert)
	if after := new(time.Duration); m.encoding() && s.AlertAfter != nil {
		m.emit(JSON{"alertAfterSeconds": wholeSeconds(*s.AlertAfter)})
	} else if m.seconds("alertAfterSeconds", after) {
		s.AlertAfter = after
	}
}

func mapCheckProbe(m *Mapper, p *spec.CheckProbe) {
	m.seconds("periodSeconds", &p.Period)
	m.seconds("timeoutSeconds", &p.Timeout)
	m.Field("failureThreshold", &p.FailureThreshold)
	m.Field("successThreshold", &p.SuccessThreshold)
	m.duration("warnAfter", &p.WarnAfter)
	m.Field("certificateWarningDays", &p.CertificateWarningDays)
	m.Field("ipFamily", &p.IPFamily)
	Optional(m, "tlsConfig", &p.TLS, func(m *Mapper, t *spec.CheckTLS) {
		m.Field("secretName", &t.SecretName)
		m.Field("serverName", &t.ServerName)
		m.Field("insecureSkipVerify", &t.InsecureSkipVerify)
	})
	Optional(m, "http", &p.HTTP, mapHTTPCheck)
	Optional(m, "tcp", &p.TCP, func(m *Mapper, t *spec.TCPCheck) {
		List(m, "queryResponse", &t.QueryResponse, func(m *Mapper, step *spec.QueryResponse) {
			m.Field("expect", &step.Expect)
			m.Field("send", &step.Send)
			m.Field("starttls", &step.StartTLS)
		})
	})
	Optional(m, "dns", &p.DNS, func(m *Mapper, d *spec.DNSCheck) {
		m.Field("queryName", &d.QueryName)
		m.Field("queryType", &d.QueryType)
		m.Field("validRcodes", &d.ValidRcodes)
		m.Field("failIfNoneMatchesRegexp", &d.FailIfNoneMatchesRegexp)
	})
	Optional(m, "grpc", &p.GRPC, func(m *Mapper, g *spec.GRPCCheck) { m.Field("service", &g.Service) })
	Optional(m, "exec", &p.Exec, func(m *Mapper, e *spec.ExecAction) { m.Field("command", &e.Command) })
}

func mapHTTPCheck(m *Mapper, h *spec.HTTPCheck) {
	m.Field("method", &h.Method)
	List(m, "httpHeaders", &h.Headers, func(m *Mapper, header *spec.CheckHeader) {
		m.Field("name", &header.Name)
		m.Field("value", &header.Value)
		Optional(m, "valueFrom", &header.Secret, func(m *Mapper, ref *spec.SecretKeyRef) {
			m.Object("secretKeyRef").Field("name", &ref.Name)
			m.Object("secretKeyRef").Field("key", &ref.Key)
		})
	})
	m.Field("body", &h.Body)
	m.negated("followRedirects", &h.NoRedirects)
	m.Field("validStatusCodes", &h.ValidStatusCodes)
	m.Field("failIfBodyMatchesRegexp", &h.FailIfBodyMatchesRegexp)
	m.Field("failIfBodyNotMatchesRegexp", &h.FailIfBodyNotMatchesRegexp)
	List(m, "json", &h.JSON, func(m *Mapper, a *spec.JSONAssertion) {
		m.Field("path", &a.Path)
		switch v := m.object["equals"].(type) {
		case bool, int64, float64: // values are compared as text, so they need no quotes
			a.Equals = new(fmt.Sprint(v))
		case JSON, []any:
			m.fail("equals", spec.Invalid, nil, "must be a string, a number or a boolean")
		default:
			m.Field("equals", &a.Equals)
		}
	})
}

// negated maps a boolean that is true by default to its opposite.
func (m *Mapper) negated(name string, off *bool) {
	var on *bool
	if *off {
		on = new(false)
	}
	if m.Field(name, &on) {
		*off = !*on
	}
}

// duration maps a text such as "800ms".
func (m *Mapper) duration(name string, d *time.Duration) {
	var text string
	if *d != 0 {
		text = d.String()
	}
	if m.Field(name, &text) {
		var err error
		if *d, err = time.ParseDuration(text); err != nil {
			m.fail(name, spec.Invalid, text, "must be a duration such as 800ms")
		}
	}
}

func validateCheck(c *spec.Check) []spec.FieldError {
	errs := spec.ValidateCheck(c)
	if _, bad := spec.SplitWarnings(errs); len(bad) > 0 || c.Spec.Probe.HTTP == nil {
		return errs
	}
	for i, a := range c.Spec.Probe.HTTP.JSON {
		if _, err := jsonpath.Parse("", a.Template()); err != nil {
			errs = append(errs, spec.FieldError{Path: fmt.Sprintf("spec.http.json[%d].path", i), Kind: spec.Invalid, Value: a.Path,
				Message: err.Error()})
		}
	}
	return errs
}

// EncodeCheck returns the manifest of a check with its status.
func EncodeCheck(c *spec.Check, s *spec.CheckStatus) JSON {
	return WithOptional(CheckForm.Encode(c), JSON{"status": WithOptional(JSON{
		"verdict": s.Verdict, "up": s.Up, "warning": s.Warning, "down": s.Down, "unknown": s.Unknown,
		"passingVotes": s.PassingVotes, "votes": s.Votes,
	}, JSON{
		"reason": s.Reason, "message": s.Message, "target": s.Target, "since": timestamp(s.Since), "uptime": s.Uptime,
		"durationSeconds": s.Duration.Seconds(), "certificateExpiry": timestamp(s.CertificateExpiry),
	})})
}

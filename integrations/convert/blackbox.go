package convert

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/musterhq/muster/integrations/discovery/targetlist"
	"github.com/musterhq/muster/internal/model/check"
)

const probers = "http tcp dns icmp grpc websocket"

// tlsSchemes maps a prober (protocol) of blackbox_exporter to the URL scheme that is used if the
// module has the setting "tls: true".
var tlsSchemes = map[string]string{"tcp": "tls", "grpc": "grpcs"}

// allowsLegacy maps a value of the exporter's min_version to the check's setting allowLegacy. Other
// values can't be translated.
var allowsLegacy = map[string]*bool{"TLS10": new(true), "TLS12": new(false)}

// postgresRequest is the message that asks PostgreSQL to start TLS. blackbox_exporter appends a
// newline to all text that it sends, even in its sample module for PostgreSQL. PostgreSQL treats
// that newline as an error, so the check sends this message without a newline.
const postgresRequest = "\x00\x00\x00\x08\x04\xd2\x16\x2f"

// matchReference matches a reference such as ${1} in a "send" text. blackbox_exporter replaces such
// a reference with a part of the text that "expect" has matched.
var matchReference = regexp.MustCompile(`\$[\pL\pN_{$]`)

// module has the settings of a blackbox_exporter module while they are translated to a check. Each
// group of targets with the same labels gets its own module value.
type module struct {
	job
	path, prober, family, service         string
	familyFallback, follow, useTLS, http2 bool
	// noFollow is the older setting for redirects. If it is set, it wins over follow.
	noFollow     *bool
	httpVersions []string
	tcp          check.TCP
	dns          check.DNS
	tokenTLS     tokenTLS
}

// tokenTLS has the settings with which the exporter connects to a token server. The fields ca, cert
// and key are in PEM format.
type tokenTLS struct {
	insecure                  bool
	serverName, ca, cert, key string
}

// section returns the table of the YAML keys in a module's prober section, such as "http" or "tcp".
// One table serves all probers. That is safe, because blackbox_exporter itself refuses a file with
// a key in the wrong section.
func (m *module) section() fields {
	// check_revoked is ignored, because in the exporter a revoked certificate changes only a
	// metric, and not the result.
	return fields{
		"preferred_ip_protocol": &m.family, "ip_protocol_fallback": &m.familyFallback, "tls": &m.useTLS,
		"tls_config": fields{"insecure_skip_verify": &m.tls.InsecureSkipVerify, "server_name": &m.tls.ServerName,
			"ca_file": m.file(&m.ca), "cert_file": m.file(&m.cert), "key_file": m.file(&m.key),
			"ca": &m.ca, "cert": &m.cert, "key": &m.key, "min_version": m.readMinVersion, "max_version": only{"TLS13"}},
		// HTTP requests
		"method": &m.http.Method, "headers": m.readHeaders, "body": &m.http.Body, "enable_http2": &m.http2, "enable_http3": only{false},
		"follow_redirects": &m.follow, "no_follow_redirects": &m.noFollow, "proxy_from_environment": only{false},
		"bearer_token": &m.token, "bearer_token_file": m.file(&m.token),
		"authorization": m.credentials(fields{"type": &m.tokenType, "credentials": &m.token, "credentials_file": m.file(&m.token)}),
		"basic_auth": m.credentials(fields{"username": &m.user, "username_file": m.file(&m.user),
			"password": &m.password, "password_file": m.file(&m.password)}),
		"oauth2": m.oauthSection(),
		// HTTP responses
		"valid_status_codes": &m.http.ValidStatusCodes, "valid_http_versions": &m.httpVersions,
		"fail_if_body_matches_regexp": &m.http.FailIfBodyMatchesRegexp, "fail_if_body_not_matches_regexp": &m.http.FailIfBodyNotMatchesRegexp,
		"fail_if_header_matches":     m.headerMatch(&m.http.FailIfHeaderMatches),
		"fail_if_header_not_matches": m.headerMatch(&m.http.FailIfHeaderNotMatches),
		"fail_if_not_ssl":            &m.http.FailIfNotSSL, "fail_if_ssl": only{false},
		"compression": only{"", "identity"}, "body_size_limit": only{0, "0B"},
		// DNS
		"query_name": &m.dns.QueryName, "query_type": &m.dns.QueryType, "valid_rcodes": &m.dns.ValidRcodes, "query_class": only{"IN"},
		"validate_answer_rrs": fields{"fail_if_none_matches_regexp": &m.dns.FailIfNoneMatchesRegexp,
			"fail_if_matches_regexp": &m.dns.FailIfMatchesRegexp, "fail_if_not_matches_regexp": &m.dns.FailIfNotMatchesRegexp},
		"recursion_desired": only{true}, "transport_protocol": only{"udp"}, "dns_over_tls": only{false},
		// TCP, gRPC and ICMP
		"query_response": m.addStep, "service": &m.service, "ttl": only{64}, "dont_fragment": only{false}, "payload_size": only{0},
	}.ignoring("check_revoked skip_resolve_phase_with_proxy")
}

// oauthSection returns the table of the YAML keys in the section "oauth2". The module's own
// tls_config does not apply to the token server.
func (m *module) oauthSection() fields {
	login, client := &m.oauth, &m.tokenTLS
	return fields{
		"token_url": &login.TokenURL, "client_id": &login.ClientID, "scopes": &login.Scopes, "endpoint_params": &login.EndpointParams,
		"client_secret": &login.ClientSecret, "client_secret_file": m.file(&login.ClientSecret),
		"grant_type": only{"", "client_credentials"}, "proxy_from_environment": only{false},
		"tls_config": fields{"insecure_skip_verify": &client.insecure, "server_name": &client.serverName,
			"ca_file": m.file(&client.ca), "cert_file": m.file(&client.cert), "key_file": m.file(&client.key),
			"ca": &client.ca, "cert": &client.cert, "key": &client.key},
	}
}

// credentials returns a function that reads a section with credentials. For an empty section, the
// exporter sends a header without them.
func (m *module) credentials(table fields) func(node) {
	return func(n node) {
		m.read(n, table)
		isEmpty := m.user+m.password+m.token == ""
		m.refuseIf(isEmpty && !m.refused, n.path, "empty credentials "+untranslated)
	}
}

func (m *module) readMinVersion(n node) {
	var version string
	m.read(n, &version)
	m.tls.AllowLegacy = allowsLegacy[version]
	m.refuseIf(m.tls.AllowLegacy == nil, n.path, untranslated)
}

// headerMatch returns a function that reads one assertion on a response header from the YAML, and
// appends it to the given list.
func (m *module) headerMatch(list *[]check.HeaderMatch) func(node) {
	return func(n node) {
		var match check.HeaderMatch
		m.read(n, fields{"header": &match.Header, "regexp": &match.Regexp, "allow_missing": &match.AllowMissing})
		*list = append(*list, match)
	}
}

// webSocketSection returns the table of the YAML keys for the "websocket" prober. This prober
// shares some settings with the other probers, but has most of them under the key http_config.
func (m *module) webSocketSection() fields {
	shared := m.section()
	section := shared.pick("preferred_ip_protocol ip_protocol_fallback query_response")
	section["http_config"] = shared.pick("tls_config basic_auth authorization bearer_token bearer_token_file").
		ignoring("follow_redirects enable_http2")
	section["headers"] = m.readHeaderLists
	return section
}

// readHeaderLists reads headers that have lists of values, secrets and files. The values of a
// header are joined with commas.
func (m *module) readHeaderLists(n node) {
	var headers map[string]yaml.Node
	m.read(n, &headers)
	m.headers = map[string]string{}
	for name, header := range headers {
		var values, secrets, contents []string
		readFile := func(n node) {
			var content string
			m.file(&content)(n)
			contents = append(contents, content)
		}
		m.read(node{header, n.path + "." + name}, fields{"values": &values, "secrets": &secrets, "files": readFile})
		m.headers[name] = strings.Join(slices.Concat(values, secrets, contents), ", ")
		if len(secrets)+len(contents) > 0 {
			m.secretHeaders = append(m.secretHeaders, name)
		}
	}
}

// translate reads the module's YAML in n, and fills in the settings of the check. Before the call,
// m.Period and m.Timeout must have the scrape interval and the scrape timeout of the Prometheus
// job.
func (m *module) translate(n node) {
	m.prober = n.scalars()["prober"]
	var timeout time.Duration
	section := m.section()
	if m.prober == "websocket" {
		section = m.webSocketSection()
	}
	// Read only the section of the module's own prober. Ignore the sections of the other probers,
	// because they have no effect.
	m.read(n, fields{"timeout": &timeout, m.prober: section}.ignoring("prober unix "+probers))
	m.refuseIf(!slices.Contains(strings.Fields(probers), m.prober), m.path+".prober", untranslated)
	m.refuseIf((m.cert == "") != (m.key == "") && !m.refused, m.path, "a client certificate needs both cert and key")
	m.refuseIf(!m.reachesTokenServer(), m.path+".http.oauth2.tls_config", "must agree with the module's tls_config, and have no server_name")
	m.Timeout = shorter(timeout, min(m.Timeout, m.Period))
	m.http.NoRedirects = !m.follow
	if m.noFollow != nil {
		m.http.NoRedirects = *m.noFollow
	}
	m.TCP, m.GRPC = nilIfZero(m.tcp), nilIfZero(check.GRPC{Service: m.service})
	if !m.allows("HTTP/1.1") {
		m.http.Version = "2"
	}
	// The defaults of the prober "grpc" apply only inside its section. See
	// findings/blackbox-grpc-defaults.sh.
	if m.prober == "grpc" && !hasSection(n, "grpc") {
		m.familyFallback = false
	}
	// blackbox_exporter's "grpc" prober connects to the host name, and not to the IP address that
	// the prober has chosen. So for gRPC, the setting preferred_ip_protocol has an effect only if
	// ip_protocol_fallback is false.
	if m.prober != "grpc" || !m.familyFallback {
		m.setFamily()
	}
	if m.prober == "dns" {
		m.setQuery()
	}
	if m.prober == "websocket" {
		hasTwoCredentials := m.header("Authorization") != "" && m.user+m.password+m.token != ""
		m.refuseIf(hasTwoCredentials, m.path, "two Authorization headers "+untranslated)
	}
	m.setHostname(m.labels[labelHostname])
}

// reachesTokenServer reports whether a check can connect to the token server as the exporter does.
// A check uses its own TLS settings for that, but without the server name, and it also trusts the
// node's roots.
func (m *module) reachesTokenServer() bool {
	if !strings.HasPrefix(strings.ToLower(m.oauth.TokenURL), "https:") {
		return true
	}
	want := m.tokenTLS
	hasCA := want.ca == "" || want.ca == m.ca
	hasCertificate := want.cert == "" || want.cert == m.cert
	return hasCA && hasCertificate && want.insecure == m.tls.InsecureSkipVerify && want.serverName == ""
}

// hasSection reports whether a module has a key whose value is not null.
func hasSection(n node, key string) bool {
	var sections map[string]any
	// The caller has read the module, and has reported its errors.
	_ = n.Decode(&sections)
	return sections[key] != nil
}

// allows reports whether the module's valid_http_versions accepts an HTTP version, such as
// "HTTP/1.1". An empty list accepts all.
func (m *module) allows(version string) bool {
	return len(m.httpVersions) == 0 || slices.Contains(m.httpVersions, version)
}

// setFamily sets the IP family as the exporter does. The default is IPv6, and every value other
// than "ip6" means IPv4.
func (m *module) setFamily() {
	m.IPFamilyFallback = m.familyFallback
	m.IPFamily = check.IPv4
	if m.family == "" || m.family == "ip6" {
		m.IPFamily = check.IPv6
	}
}

// setQuery sets the DNS query as the exporter does. An empty answer passes, unless the module has a
// pattern that must match.
func (m *module) setQuery() {
	m.DNS = &m.dns
	m.dns.QueryType = cmp.Or(m.dns.QueryType, "ANY")
	m.dns.AllowEmpty = true
	isEmptyList := m.dns.ValidRcodes != nil && len(m.dns.ValidRcodes) == 0
	m.refuseIf(isEmptyList, m.path+".dns.valid_rcodes", "no response can pass with an empty list")
	// In blackbox_exporter, it is enough if one of these patterns matches. In muster, each pattern
	// must match. So join the patterns into one pattern with alternatives.
	if patterns := m.dns.FailIfNoneMatchesRegexp; len(patterns) > 1 {
		m.dns.FailIfNoneMatchesRegexp = []string{"(" + strings.Join(patterns, ")|(") + ")"}
	}
}

// setHostname translates the exporter's parameter "hostname".
func (m *module) setHostname(name string) {
	switch {
	case m.prober == "tcp":
		m.tls.ServerName = cmp.Or(m.tls.ServerName, name)
	case m.prober == "http" && name != "" && name != m.header("Host"):
		m.refuseIf(m.header("Host") != "", m.path, "the header Host differs from the parameter hostname")
		m.http.Headers = []check.Header{{Name: "Host", Value: name}}
	}
}

// addStep reads one item of query_response.
func (m *module) addStep(n node) {
	var step check.QueryResponse
	var expected string
	var pattern *string
	m.read(n, fields{"expect": &pattern, "expect_bytes": &expected, "send": &step.Send, "starttls": &step.StartTLS}.ignoring("labels"))
	if pattern != nil {
		// In the exporter, an empty pattern waits for any line.
		step.Expect = cmp.Or(*pattern, "^")
	}
	m.refuseIf(step.Expect != "" && matchReference.MatchString(step.Send), n.path, "a check can't send a part of a match")
	isBinary := !utf8.ValidString(step.Send)
	if m.prober == "websocket" {
		m.refuseIf(isBinary || step.StartTLS || expected != "", n.path, untranslated)
		m.webSocket.QueryResponse = append(m.webSocket.QueryResponse, check.WebSocketStep{Expect: step.Expect, Send: step.Send})
		return
	}
	step.ExpectHex = hex.EncodeToString([]byte(expected))
	if isBinary {
		if step.Send != postgresRequest {
			step.Send += "\n"
		}
		step.SendHex = hex.EncodeToString([]byte(step.Send))
		step.Send = ""
	}
	m.tcp.QueryResponse = append(m.tcp.QueryResponse, step)
}

// target converts a target address from the Prometheus configuration to the URL that the check
// probes.
func (m *module) target(address string) string {
	if m.takesURL() && string(check.HandlerOf(address)) == m.prober && strings.Contains(address, "://") {
		return address
	}
	if m.useTLS {
		return targetlist.URL(tlsSchemes[m.prober], address)
	}
	return targetlist.URL(m.prober, address)
}

func (m *module) takesURL() bool { return m.prober == "http" || m.prober == "websocket" }

// obstacle returns the reason why a check can't probe an address as the exporter does, or "".
// target is the URL for that address.
func (m *module) obstacle(address, target string) string {
	// Ignore the error, because emit reports it.
	parsed, _ := check.ParseTarget(target)
	_, _, noPort := net.SplitHostPort(cmp.Or(m.header("Host"), m.labels[labelHostname]))
	verifiesHostHeader := m.prober == "http" && parsed.TLS && m.tls.ServerName == "" && !m.tls.InsecureSkipVerify
	u, err := url.Parse(target)
	switch {
	case err == nil && !isASCII(u.Host):
		return "the exporter can't resolve an international name: write it in Punycode"
	case !m.takesURL() && !isHostAndPort(address):
		return "the prober " + m.prober + " needs HOST or HOST:PORT"
	case m.prober == "http" && err == nil && !strings.HasPrefix(target, u.Scheme):
		return "the exporter needs the scheme in lower case"
	case m.prober == "websocket" && target != address:
		return "the prober websocket needs ws:// or wss://"
	case m.prober == "websocket" && hasUser(target):
		return "the prober websocket can't probe a URL with a user"
	case verifiesHostHeader && noPort == nil:
		return "the exporter can't verify a certificate for a Host header with a port: set server_name"
	case !m.keepsVersions(target):
		return m.path + ".http.valid_http_versions " + untranslated + " unless it has HTTP/1.1 and HTTP/2.0"
	}
	return ""
}

// keepsVersions reports whether the module's valid_http_versions can be translated for the target
// without changing the result. A check uses only one version of HTTP. blackbox_exporter uses
// HTTP/1.1, but with TLS it lets the server choose HTTP/2. The module must allow the version that
// blackbox_exporter would use for this target.
func (m *module) keepsVersions(target string) bool {
	if m.http2 && strings.HasPrefix(strings.ToLower(target), "https://") {
		return m.allows("HTTP/2.0")
	}
	return m.allows("HTTP/1.1")
}

// emitChecks prints the checks that probe the addresses. path is the position of the addresses in
// the input, for error messages.
func (m *module) emitChecks(path string, addresses []address) {
	var valid []string
	seen := map[string]bool{}
	for _, a := range addresses {
		target := m.target(a.text)
		if seen[target] {
			continue
		}
		seen[target] = true
		if reason := m.obstacle(a.text, target); reason != "" {
			m.reportIf(true, a.path, "left out: "+reason)
		} else if _, err := check.ParseTarget(target); err != nil || m.needsOwnServerName(target) {
			// If the problem is a password in the URL, emit moves the password into a Secret.
			// Otherwise emit reports the error.
			m.emitAlone(a.path, target)
		} else {
			valid = append(valid, target)
		}
	}
	m.emitSplit(path, valid, 0)
}

// needsOwnServerName reports whether the check must name the target's host for TLS. By default, a
// check takes that name from the header Host. The exporter does so too, but not for a WebSocket.
func (m *module) needsOwnServerName(target string) bool {
	isSecure := strings.HasPrefix(strings.ToLower(target), "wss:")
	return isSecure && m.header("Host") != "" && m.tls.ServerName == ""
}

// emitAlone gives a target a check of its own.
func (m *module) emitAlone(path, target string) {
	alone := m.draft
	if u, err := url.Parse(target); err == nil {
		alone.identity += " " + u.Redacted()
		if m.needsOwnServerName(target) {
			alone.tls.ServerName = u.Hostname()
		}
	}
	alone.emit(path, m.name, target)
}

// emitSplit emits one check for the targets, or several if there are too many. The bits of a hash
// divide the targets, so that a target's check does not depend on its position. depth is the number
// of bits that have been used.
func (m module) emitSplit(path string, targets []string, depth int) {
	if len(targets) == 0 {
		return
	}
	if len(targets) <= check.MaxTargets {
		m.emit(path, m.name, targets...)
		return
	}
	var halves [2][]string
	for _, target := range targets {
		hash := sha256.Sum256([]byte(target))
		bit := hash[depth/8] >> (depth % 8) & 1
		halves[bit] = append(halves[bit], target)
	}
	for bit, half := range halves {
		part := m
		part.identity += fmt.Sprint(" ", bit)
		part.emitSplit(path, half, depth+1)
	}
}

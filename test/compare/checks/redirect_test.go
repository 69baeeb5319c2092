package checks

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"strings"
)

// The cases of this file cross a route of redirects with a setting of the request. The last server
// of a route responds with 200 if the setting has reached it, and otherwise with 400. So Up means
// that the setting has followed the redirects.

const shop, login = "shop.example.test", "login.example.test"

var redirectStatuses = []int{301, 302, 303, 307, 308}

// A route lists the origins that a client visits, beginning with the target. The keys of
// redirector.origins name them.
var (
	headerRoutes = map[string]string{
		"to-path": "plain relative", "to-itself": "plain plain", "to-host": "plain other-plain", "to-subdomain": "plain subdomain",
		"to-port": "plain second-plain", "to-https": "plain secure", "to-http": "secure plain", "to-host-https": "secure other",
		"to-port-https": "secure second", "and-back": "plain other-plain plain",
	}
	methodRoutes  = map[string]string{"to-path": "plain relative", "to-host-https": "plain other"}
	versionRoutes = map[string]string{
		"2-to-2": "secure other", "1-to-2": "only-1 other", "no-alpn-to-2": "no-alpn other", "prefers-1-to-2": "prefers-1 other",
		"2-to-1": "other only-1", "2-to-no-alpn": "other no-alpn", "2-to-prefers-1": "other prefers-1", "2-to-http": "secure plain",
		"through-http": "secure plain other", "through-1": "other only-1 other",
	}
	trustRoutes = map[string]string{
		"private-to-private": "private other-private", "private-to-public": "private other", "public-to-private": "secure other-private",
		"http-to-private": "plain other-private",
	}
	identityRoutes = map[string]string{
		"to-path": "secure relative", "to-https": "plain secure", "to-host-https": "secure other", "to-port-https": "secure second",
		"and-back": "secure other secure",
	}
)

// requestSetting is a setting in the language of each prober. arrived reports whether a request has
// it.
type requestSetting struct {
	apply   func(*testCase)
	arrived func(*http.Request) bool
}

// redirector is the handler of all servers. A path is /SETTING/STATUS, followed by the origins that
// the client must still visit.
type redirector struct {
	origins  map[string]string
	settings map[string]requestSetting
}

func (d *redirector) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	parts := strings.Split(r.URL.Path, "/")
	setting, status, rest := parts[1], parts[2], parts[3:]
	if len(rest) > 0 {
		path := strings.Join(append([]string{"", setting, status}, rest[1:]...), "/")
		http.Redirect(out, r, d.origins[rest[0]]+path, must(strconv.Atoi(status)))
	} else if !d.settings[setting].arrived(r) {
		out.WriteHeader(http.StatusBadRequest)
	}
}

func (w *world) addRedirectCases() {
	d := &redirector{settings: map[string]requestSetting{}}
	d.origins = w.startOrigins(d)
	w.secrets["tenant"] = object{"name": "blue"}
	add := func(name string, setting requestSetting, routeName, route string, status int) *testCase {
		d.settings[name] = setting
		first, rest, _ := strings.Cut(route, " ")
		url := fmt.Sprintf("%s/%s/%d/%s", d.origins[first], name, status, strings.ReplaceAll(rest, " ", "/"))
		c := w.addURL(fmt.Sprintf("redirects/%s/%s/%d", name, routeName, status), url)
		setting.apply(c)
		return c
	}
	// cross lets the name of each pair choose its status.
	cross := func(prefix string, settings map[string]requestSetting, routes map[string]string) {
		for name, setting := range settings {
			for routeName, route := range routes {
				c := add(name, setting, routeName, route, redirectStatuses[hash(name+routeName)%5])
				if prefix != "" {
					c.name = prefix + c.name
					c.check, c.client = nil, nil
				}
			}
		}
	}
	cross("", headerSettings, headerRoutes)
	cross("", versionSettings, versionRoutes)
	cross("", w.trustSettings(), trustRoutes)
	cross("", w.identitySettings(), identityRoutes)
	cross("convert/", map[string]requestSetting{"user-agent": headerSettings["user-agent"]}, headerRoutes)
	cross("convert/", map[string]requestSetting{"version-2": versionSettings["version-2"]}, versionRoutes)
	for name, setting := range methodSettings {
		for routeName, route := range methodRoutes {
			for _, status := range redirectStatuses {
				add(name, setting, routeName, route, status)
			}
		}
	}
}

// startOrigins starts the servers, and returns their URLs by name.
func (w *world) startOrigins(handler http.Handler) map[string]string {
	// start returns a port with its colon. Without a certificate, the server has no TLS.
	start := func(id *identity, protocols ...string) string {
		return ":" + w.listen(func(l net.Listener) error {
			if id != nil {
				config := id.config()
				config.NextProtos, config.ClientAuth = protocols, tls.RequestClientCert
				l = tls.NewListener(l, config)
			}
			return (&http.Server{Handler: handler, ErrorLog: log.New(io.Discard, "", 0)}).Serve(l)
		})
	}
	privateCA := issue(nil, authority("private"))
	w.save("private", privateCA)
	w.secrets["private-ca"] = object{"ca.crt": w.secrets["private"]["tls.crt"]}
	plain, secure, private := start(nil), start(w.leaf, "h2", "http/1.1"), start(issue(privateCA), "h2", "http/1.1")
	return map[string]string{
		"relative":      "",
		"plain":         "http://" + shop + plain,
		"other-plain":   "http://" + login + plain,
		"subdomain":     "http://www." + shop + plain,
		"second-plain":  "http://" + shop + start(nil),
		"secure":        "https://" + shop + secure,
		"other":         "https://" + login + secure,
		"second":        "https://" + shop + start(w.leaf, "h2", "http/1.1"),
		"only-1":        "https://" + shop + start(w.leaf, "http/1.1"),
		"no-alpn":       "https://" + shop + start(w.leaf),
		"prefers-1":     "https://" + shop + start(w.leaf, "http/1.1", "h2"),
		"private":       "https://" + shop + private,
		"other-private": "https://" + login + private,
	}
}

func always(*http.Request) bool { return true }

func (c *testCase) sendHeader(name, value string) {
	set(c.check, "http.httpHeaders", []object{{"name": name, "value": value}})
	set(c.module, "http.headers", object{name: value})
	c.client = append(c.client, "--header", name+": "+value)
}

func requestHeader(name, value string) requestSetting {
	return requestSetting{
		func(c *testCase) { c.sendHeader(name, value) },
		func(r *http.Request) bool { return r.Header.Get(name) == value },
	}
}

var headerSettings = map[string]requestSetting{
	"user-agent":    requestHeader("User-Agent", "Mozilla/5.0"),
	"accept":        requestHeader("Accept", "application/json"),
	"own-header":    requestHeader("X-Tenant", "blue"),
	"authorization": requestHeader("Authorization", "Bearer abc"),
	"cookie":        requestHeader("Cookie", "s=1"),
	"private-name":  requestHeader("X-Api-Key", "abc"),
	"private-value": {
		func(c *testCase) {
			c.sendHeader("X-Tenant", "blue")
			fromSecret := object{"secretKeyRef": object{"name": "tenant", "key": "name"}}
			set(c.check, "http.httpHeaders", []object{{"name": "X-Tenant", "valueFrom": fromSecret}})
		},
		func(r *http.Request) bool { return r.Header.Get("X-Tenant") == "blue" },
	},
	"host": {
		func(c *testCase) { c.sendHeader("Host", "virtual.example.test") },
		func(r *http.Request) bool { return r.Host == "virtual.example.test" },
	},
}

// sendBody uses curl's --follow. With --location, curl would never change a method that --request
// has set.
func (c *testCase) sendBody(method string) {
	c.sendHeader("Content-Type", "text/plain")
	for _, o := range []object{c.check, c.module} {
		set(o, "http.method", method)
		set(o, "http.body", "order")
	}
	c.client = append(c.client, "--no-location", "--follow", "--data", "order")
	if method != http.MethodPost {
		c.client = append(c.client, "--request", method)
	}
}

func methodWithBody(method string) requestSetting {
	return requestSetting{
		func(c *testCase) { c.sendBody(method) },
		func(r *http.Request) bool {
			body, _ := io.ReadAll(r.Body)
			return r.Method == method && string(body) == "order"
		},
	}
}

var methodSettings = map[string]requestSetting{
	"post": methodWithBody(http.MethodPost),
	"put":  methodWithBody(http.MethodPut),
	"content-type": {
		func(c *testCase) { c.sendBody(http.MethodPost) },
		func(r *http.Request) bool { return r.Header.Get("Content-Type") != "" },
	},
	"head": {
		func(c *testCase) {
			set(c.check, "http.method", http.MethodHead)
			set(c.module, "http.method", http.MethodHead)
			c.client = append(c.client, "--head")
		},
		func(r *http.Request) bool { return r.Method == http.MethodHead },
	},
}

// The last server accepts every version, so that the probers must judge it.
var versionSettings = map[string]requestSetting{
	"version-default": {func(*testCase) {}, always},
	"version-2": {func(c *testCase) {
		set(c.check, "http.version", "2")
		set(c.module, "http.valid_http_versions", []string{"HTTP/2.0"})
		c.client = append(c.client, "-w", " %{http_version} %{http_code}")
		c.accepts = func(output string) bool { return strings.HasSuffix(output, " 2 200") }
	}, always},
}

func (w *world) trustSettings() map[string]requestSetting {
	return map[string]requestSetting{
		"verified":   {func(*testCase) {}, always},
		"unverified": {(*testCase).skipVerification, always},
		"own-ca": {func(c *testCase) {
			set(c.check, "tlsConfig.secretName", "private-ca")
			set(c.module, "http.tls_config.ca_file", w.dir+"/private.crt")
			c.client = append(c.client, "--cacert", "private.crt")
		}, always},
	}
}

func (w *world) identitySettings() map[string]requestSetting {
	return map[string]requestSetting{
		"client-certificate": {
			func(c *testCase) {
				set(c.check, "tlsConfig.secretName", "client-valid")
				set(c.module, "http.tls_config", object{"cert_file": w.dir + "/client-valid.crt", "key_file": w.dir + "/client-valid.key"})
				c.client = append(c.client, "--cert", "client-valid.crt", "--key", "client-valid.key")
			},
			func(r *http.Request) bool { return len(r.TLS.PeerCertificates) > 0 },
		},
		"server-name": {
			func(c *testCase) {
				set(c.check, "tlsConfig.serverName", "virtual.example.test")
				set(c.module, "http.tls_config.server_name", "virtual.example.test")
				c.client = nil // curl has no such option
			},
			func(r *http.Request) bool { return r.TLS.ServerName == "virtual.example.test" },
		},
	}
}

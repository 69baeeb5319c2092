package handler

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

func TestTraceThatCannotRunSaysWhy(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	on, proxied := Config{Trace: true}, Config{Trace: true, Proxy: "http://proxy.test"}
	for _, tc := range []struct {
		cfg                Config
		url, address, want string
	}{
		{Config{}, "http://site.test/", "127.0.0.1", check.NoTrace},
		{on, "exec://check_load", "127.0.0.1", "a plugin opens its own connections"},
		{proxied, "wss://site.test/", "127.0.0.1", "the node reaches the target through a proxy"},
		{proxied, "tcp://site.test:1", "127.0.0.1", "127.0.0.1 reached for 127.0.0.1"},
		{on, "tcp://site.test:1", "::ffff:127.0.0.1", "127.0.0.1 reached for ::ffff:127.0.0.1"},
		{on, "http://site.test/", "", "the attempt has no address"},
		{on, "http://site.test/", "192.0.2.1", "the node has no route to the address"},
		{on, "http://site.test/", "::ffff:169.254.0.1", "169.254.0.1 is denied, because it is a link-local address"},
		{Config{Trace: true, DenyPrivate: true}, "icmp://site.test", "10.0.0.1", "10.0.0.1 is denied, because it is a private address"},
		{Config{Trace: true, Deny: []string{"2001:db8::/32"}}, "dns://site.test", "2001:db8::1", "2001:db8::1 is denied: remove"},
		{Config{Trace: true, Allow: []string{"127.0.0.1"}}, "dns://site.test:7708", "127.0.0.1", "UDP port 7708 is denied"},
	} {
		path := newNode(tc.cfg).FindRoute(t.Context(), new(must(check.ParseTarget(tc.url))), tc.address)
		got := path.Message
		if path.Reached {
			got = path.Hops[0].Address + " reached for " + path.Address
		}
		if !strings.HasPrefix(got, tc.want) || path.Time.IsZero() {
			t.Errorf("%s at %q: got %+v, want %s", tc.url, tc.address, path, tc.want)
		}
	}
}

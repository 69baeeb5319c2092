package discovery

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/sys/smallfile"
)

const (
	// maxAuthorizationBytes limits the file of --authorization-file. Servers usually refuse a
	// longer header.
	maxAuthorizationBytes = 16 << 10
	// maxRedirects is the limit of Go's default client.
	maxRedirects = 10
)

// readAuthorization returns the value of the header Authorization from a file. Its errors never
// repeat the file's content.
func readAuthorization(name string) (string, error) {
	// Read only regular files, because a named pipe could block forever.
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		return "", errors.New(name + ": not a regular file")
	}
	data, err := smallfile.Read(name, maxAuthorizationBytes)
	if err != nil {
		return "", err
	}
	value := strings.TrimSpace(string(data))
	hasName := strings.HasPrefix(strings.ToLower(value), "authorization:")
	if value == "" || hasName || !check.IsHeaderValue(value) {
		return "", fmt.Errorf(`%s: want one line with only the header's value, such as "Bearer TOKEN"`, name)
	}
	return value, nil
}

// webClient follows redirects, but sends credentials only to the server of the first request. Go's
// default client also sends them to other ports, to subdomains, and over plain HTTP.
var webClient = &http.Client{CheckRedirect: func(next *http.Request, earlier []*http.Request) error {
	if len(earlier) >= maxRedirects {
		return fmt.Errorf("stopped after %d redirects", maxRedirects)
	}
	if !isSameServer(earlier[0].URL, next.URL) {
		next.Header.Del("Authorization")
		// The path and the query of the earlier URL may contain a credential.
		next.Header.Del("Referer")
	}
	return nil
}}

// isSameServer reports whether a redirect keeps the scheme, the host and the port. It also accepts
// the step from http://HOST to https://HOST, with the default ports.
func isSameServer(first, next *url.URL) bool {
	from, fromErr := check.ParseTarget(first.Scheme + "://" + first.Host)
	to, toErr := check.ParseTarget(next.Scheme + "://" + next.Host)
	if fromErr != nil || toErr != nil || !strings.EqualFold(from.Host, to.Host) {
		return false
	}
	isUnchanged := from.TLS == to.TLS && from.Port == to.Port
	isUpgrade := !from.TLS && from.Port == defaultPorts["HTTP"] && to.TLS && to.Port == defaultPorts["HTTPS"]
	return isUnchanged || isUpgrade
}

package registry

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

var (
	errStalled   = errors.New("timeout")
	errDowngrade = errors.New("redirect from HTTPS to HTTP")
)

// statusError is an HTTP error response from a registry.
type statusError struct {
	code int
	// detail is the server's own message, if any.
	detail    string
	anonymous bool
	// retryAt is the earliest time for the next request, from the header Retry-After. It is zero if
	// the server has not sent that header.
	retryAt time.Time
}

func (e *statusError) Error() string {
	answer := fmt.Sprintf("%d %s", e.code, http.StatusText(e.code))
	if e.detail != "" {
		answer += fmt.Sprintf(": %.200q", e.detail)
	}
	switch {
	case !e.retryAt.IsZero():
		return "the registry answered " + answer + "; because of Retry-After, it gets no request before " + e.retryAt.UTC().Format(time.RFC3339)
	case e.code == http.StatusNotFound:
		return "not found in the registry (" + answer + ")"
	case isUnauthorized(e) && e.anonymous:
		return "unauthorized: the image does not exist, or it needs a credential in imagePullSecrets or --registry-auth (" + answer + ")"
	case isUnauthorized(e):
		return "unauthorized: the registry refused the credentials for this image (" + answer + ")"
	}
	return "the registry answered " + answer
}

func isUnauthorized(err error) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && (status.code == http.StatusUnauthorized || status.code == http.StatusForbidden)
}

// isTemporary reports whether a failed request may succeed if it is repeated soon.
func isTemporary(err error) bool {
	status, ok := errors.AsType[*statusError](err)
	if !ok {
		return true
	}
	if !status.retryAt.IsZero() {
		return false
	}
	code := status.code
	return code >= http.StatusInternalServerError || code == http.StatusTooManyRequests || code == http.StatusRequestTimeout
}

// explain rewrites a request's error for users. It drops response bodies and URLs, which may
// contain secrets.
func (s *Session) explain(err error) error {
	if refusal, ok := errors.AsType[*transport.Error](err); ok {
		status := &statusError{code: refusal.StatusCode, anonymous: s.auth == authn.AuthConfig{}}
		if len(refusal.Errors) > 0 {
			status.detail = refusal.Errors[0].Message
		}
		return status
	}
	failure, ok := errors.AsType[*url.Error](err)
	if !ok {
		return err
	}
	host := s.endpoint.url.Host
	if u, err := url.Parse(failure.URL); err == nil && u.Host != "" {
		host = u.Host
	}
	if _, notTLS := errors.AsType[tls.RecordHeaderError](err); notTLS || errors.Is(err, http.ErrSchemeMismatch) {
		return fmt.Errorf("%s does not use TLS: %w", host, plainHTTPError(host))
	}
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted {
		return fmt.Errorf("connect to %s: %w; add the registry's CA with --registry-config", host, failure.Err)
	}
	return fmt.Errorf("connect to %s: %w", host, failure.Err)
}

package ui

import (
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestAPageWithoutVisitorsKeepsReportingItsCurrentCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var served, reported atomic.Int64 // Unix times of the expiry
		f := newCluster(1, "x")
		f.handlers["ReportPageCertificate"] = func(stream grpc.ServerStream) {
			var req musterv1.ReportPageCertificateRequest
			stream.RecvMsg(&req)
			reported.Store(req.GetExpireTime().GetSeconds())
			stream.SendMsg(&musterv1.ReportPageCertificateResponse{})
		}
		f.start(t, Config{Public: true, TLS: &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Leaf: &x509.Certificate{NotAfter: time.Unix(served.Load(), 0)}}, nil
		}}})
		time.Sleep(10 * time.Minute)
		served.Store(time.Now().Add(day).Unix())
		time.Sleep(30 * time.Second)
		if reported.Load() != served.Load() {
			t.Errorf("the leader knows the expiry %d, want %d", reported.Load(), served.Load())
		}
	})
}

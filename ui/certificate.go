package ui

import (
	"context"
	"crypto/tls"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

// certificateInterval is the time between two reports of the certificate. The leader forgets a
// report after a minute.
const certificateInterval = 20 * time.Second

// reportCertificates tells the leader when the page's certificate expires, until ctx ends. The
// leader must also warn about a page without visitors, so this never rests.
func (s *Server) reportCertificates(ctx context.Context) {
	failing := false
	for ctx.Err() == nil {
		err := s.reportCertificate(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			s.log.Warn("cannot tell the leader when the certificate expires", "err", err)
		}
		failing = err != nil
		wake.Sleep(ctx, certificateInterval)
	}
}

func (s *Server) reportCertificate(ctx context.Context) error {
	served, err := s.cfg.TLS.GetCertificate(&tls.ClientHelloInfo{})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, contactTimeout)
	defer cancel()
	_, err = s.mirror.client.Credentials.ReportPageCertificate(ctx, &musterv1.ReportPageCertificateRequest{
		StartTime: timestamppb.New(served.Leaf.NotBefore), ExpireTime: timestamppb.New(served.Leaf.NotAfter),
	})
	return err
}

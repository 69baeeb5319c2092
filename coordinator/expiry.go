package coordinator

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/smallfile"
)

// maxCertificateFile limits a file with certificates, in bytes.
const maxCertificateFile = 1 << 20

// certificateProblems reports the certificates of this coordinator that the leader can't see.
func (r *run) certificateProblems() []problems.Problem {
	list := r.users.AdminCopyProblems()
	if err := r.renewalError.Load(); err != nil && *err != nil {
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Subject: clientFile, Coordinator: r.cfg.Name,
			Summary: fmt.Sprintf("coordinator %s can't renew its certificate or the admin's %s", r.cfg.Name, clientFile),
			Remedy:  fmt.Sprintf("make its data directory writable (%v)", *err),
		})
	}
	if r.cfg.PingTLS != nil {
		if served, err := r.cfg.PingTLS.GetCertificate(&tls.ClientHelloInfo{}); err == nil {
			list = append(list, r.fileProblems("ping-tls-cert-file", served.Leaf, "replace the certificate and its key")...)
		}
	}
	if r.cfg.Etcd == nil {
		return list
	}
	// A chain ends with its first certificate that expires, and a bundle of CAs with its last one.
	if chain := readByExpiry(r.cfg.Etcd.Cert); len(chain) > 0 {
		list = append(list, r.fileProblems("etcd-cert", chain[0], "replace the certificate and its key")...)
	}
	if bundle := readByExpiry(r.cfg.Etcd.CA); len(bundle) > 0 {
		list = append(list, r.fileProblems("etcd-ca", bundle[len(bundle)-1], "add etcd's new CA, and restart the coordinator")...)
	}
	return list
}

// fileProblems reports that the certificate of a setting expires.
func (r *run) fileProblems(setting string, certificate *x509.Certificate, remedy string) []problems.Problem {
	now := time.Now()
	if !identity.LifetimeOf(certificate).RenewalIsLate(now) {
		return nil
	}
	return []problems.Problem{{
		Name: problems.CertificateExpiring, Subject: setting, Coordinator: r.cfg.Name, Remedy: remedy,
		Summary: fmt.Sprintf("the certificate in %s of coordinator %s %s", setting, r.cfg.Name, problems.Expiry(certificate.NotAfter, now)),
	}}
}

// readByExpiry returns the valid certificates in a PEM file, sorted by their expiry. It returns
// none if the setting is empty or the file is unreadable, which etcd's client reports.
func readByExpiry(path string) (all []*x509.Certificate) {
	text, _ := smallfile.Read(path, maxCertificateFile)
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, certificate)
		}
	}
	slices.SortFunc(all, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return all
}

// Package pageviewer keeps the credentials of the page on a coordinator's machine valid.
//
// The coordinator writes them to a client config, which the page can only read. No call of the API
// renews them, so a stolen copy expires. The state of the file decides what happens:
//
//	empty               root requests a viewer, also after a revocation: issue one
//	has a certificate   renew it when it is due, unless it is revoked
//	missing or damaged  replace it if the cluster lists the viewer, and has not revoked it
package pageviewer

import (
	"context"
	"crypto/tls"
	"os"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
)

// File is the client config of a page. All fields are required.
type File struct {
	// Path is in a directory that gives new files the page's group.
	Path string
	// Coordinator is the name of this coordinator.
	Coordinator string
	Authority   *trust.Authority
	Users       *trust.Users
}

// viewer is the content of a File.
type viewer struct {
	identity.Principal
	certificate *tls.Certificate
	config      clientconfig.Context
}

// Update brings the file and the list of users up to date, and writes only changes. server is
// HOST:PORT of this coordinator, and coordinators has those of all. Call it again after an error.
func (f File) Update(ctx context.Context, server string, coordinators []string) error {
	users := f.Users.All()
	name := trust.PageUser(f.Coordinator)
	listed := users[name]
	v, err := f.read()
	isReadable := err == nil
	if isReadable && v.Series < users[v.Name].Series {
		return nil // revoked
	}
	if !isReadable && listed.Role == "" && !f.isEmpty() {
		return nil
	}
	oldName := v.Name
	hasAddresses := v.config.Server == server && slices.Equal(v.config.Coordinators, coordinators)
	if !isReadable || oldName != name || !hasAddresses || f.isDue(v) {
		if v, err = f.write(listed.Series, server, coordinators); err != nil {
			return err
		}
	}
	// The coordinator has a new name, so its deletion would miss the viewer with the old one.
	if trust.IsPage(oldName) && oldName != name {
		if err := f.Authority.RevokePage(ctx, oldName); err != nil {
			return err
		}
	}
	// The list follows the file. If the file can't be written, the list keeps the old certificate,
	// which then causes a warning before its end, and blocks the end of a rotation.
	expires := v.certificate.Leaf.NotAfter
	if listed.Role != "" && listed.CA == v.CA && listed.Expires.Equal(expires) {
		return nil
	}
	return f.Authority.RecordPage(ctx, v.Principal, expires)
}

// isDue reports whether a viewer needs a new certificate.
func (f File) isDue(v viewer) bool {
	ca := f.Authority.CA()
	leaf := v.certificate.Leaf
	hasOtherCA := v.config.CA != string(identity.EncodePEM(ca))
	clockWasSetBack := time.Now().Before(leaf.NotBefore)
	// No certificate outlasts its CA, so a renewal can't extend one that ends with it.
	needsExtension := time.Now().After(identity.RenewAt(v.certificate)) && leaf.NotAfter.Before(ca.NotAfter)
	return hasOtherCA || clockWasSetBack || needsExtension
}

func (f File) isEmpty() bool {
	info, err := os.Stat(f.Path)
	return err == nil && info.Size() == 0
}

func (f File) read() (viewer, error) {
	file, err := clientconfig.Load(f.Path)
	if err != nil {
		return viewer{}, err
	}
	config, err := file.Context("")
	if err != nil {
		return viewer{}, err
	}
	certificate, err := tls.X509KeyPair([]byte(config.Certificate), []byte(config.Key))
	if err != nil {
		return viewer{}, err
	}
	principal, err := identity.FromCertificate(certificate.Leaf)
	return viewer{Principal: principal, certificate: &certificate, config: config}, err
}

// write replaces the file with one that has a new key.
func (f File) write(series int64, server string, coordinators []string) (viewer, error) {
	issued, err := f.Authority.IssuePage(f.Coordinator, series)
	if err != nil {
		return viewer{}, err
	}
	ca, certificate, key, err := issued.PEM()
	if err != nil {
		return viewer{}, err
	}
	config := clientconfig.Context{
		Name: "muster", Server: server, Coordinators: coordinators, CA: string(ca), Certificate: string(certificate), Key: string(key),
	}
	// Save gives access only to the owner, and the page must never find a file that it can't read.
	next := f.Path + ".new"
	if err := (&clientconfig.Config{Contexts: []clientconfig.Context{config}}).Save(next); err != nil {
		return viewer{}, err
	}
	if err := os.Chmod(next, 0o640); err != nil {
		return viewer{}, err
	}
	return viewer{Principal: issued.Principal(), certificate: issued.TLS(), config: config}, os.Rename(next, f.Path)
}

package endpoints

import (
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyTheServiceOfItsSubdomainNamesAPodByItsHostname(t *testing.T) {
	db := &spec.Service{Meta: spec.Meta{Name: "db"}}
	for _, c := range []struct {
		hostname, subdomain, want string
		alias                     bool
	}{{"h", "db", "h", false}, {"", "db", "h", true}, {"h", "", "h", true}, {"h", "other", "", true}} {
		m := &member{spec: &spec.PodSpec{Hostname: c.hostname, Subdomain: c.subdomain}}
		m.endpoint.IP, m.endpoint.Hostname = "10.0.0.1", "h"
		if e, _ := endpoint(db, m); e.Hostname != c.want || e.HostnameIsAlias != c.alias {
			t.Errorf("%+v: got %+v", c, e)
		}
	}
}

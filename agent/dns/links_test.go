package dns

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/spec"
)

func TestServiceLinksFollowTheNamespaceAndAreBounded(t *testing.T) {
	u := Update{Full: true, Services: map[spec.ObjectName][]spec.Endpoint{}, Ports: map[spec.ObjectName][]spec.EndpointPort{}}
	add := func(namespace, name string, ports ...spec.EndpointPort) spec.ObjectName {
		key := spec.ObjectName{Namespace: namespace, Name: name}
		u.Services[key], u.Ports[key] = nil, ports
		return key
	}
	add("shop", "my-db", spec.EndpointPort{Name: "pg-sql", Port: 5432})
	add("shop", "no-ports")
	gone := add("shop", "gone", spec.EndpointPort{Port: 1})
	for i := range 1000 {
		add("large", fmt.Sprint("s", i), spec.EndpointPort{Port: 80})
	}
	n := NewNames()
	n.Update(u)
	n.Update(Update{Removed: []spec.ObjectName{gone}})
	const want = "MY_DB_SERVICE_HOST=my-db.shop.svc.cluster.local MY_DB_SERVICE_PORT=5432 MY_DB_SERVICE_PORT_PG_SQL=5432"
	if links, known := n.ServiceLinks("shop"); !known || strings.Join(links, " ") != want {
		t.Errorf("links %q, known %v; want %s", links, known, want)
	}
	links, _ := n.ServiceLinks("large")
	if size := len(strings.Join(links, "")); size > maxLinkBytes || size < maxLinkBytes/2 {
		t.Errorf("%d bytes of links, want nearly %d", size, maxLinkBytes)
	}
}

package dns

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestServiceLinksFollowTheNamespaceAndAreBounded(t *testing.T) {
	u := spec.ServiceUpdate{Full: true, Services: map[spec.ObjectName]*spec.ServiceRoute{}}
	add := func(namespace, name string, ports ...spec.RoutePort) spec.ObjectName {
		key := spec.ObjectName{Namespace: namespace, Name: name}
		u.Services[key] = &spec.ServiceRoute{Ports: ports}
		return key
	}
	add("shop", "my-db", spec.RoutePort{Name: "pg-sql", DirectPort: 5432})
	add("shop", "no-ports")
	gone := add("shop", "gone", spec.RoutePort{DirectPort: 1})
	for i := range 1000 {
		add("large", fmt.Sprint("s", i), spec.RoutePort{DirectPort: 80})
	}
	n := NewNames()
	n.Update(u)
	n.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{gone: nil}})
	const want = "MY_DB_SERVICE_HOST=my-db.shop.svc.cluster.local MY_DB_SERVICE_PORT=5432 MY_DB_SERVICE_PORT_PG_SQL=5432"
	if links, known := n.ServiceLinks("shop"); !known || strings.Join(links, " ") != want {
		t.Errorf("links %q, known %v; want %s", links, known, want)
	}
	links, _ := n.ServiceLinks("large")
	if size := len(strings.Join(links, "")); size > maxLinkBytes || size < maxLinkBytes/2 {
		t.Errorf("%d bytes of links, want nearly %d", size, maxLinkBytes)
	}
}

func TestServiceLinksMatchKubelet(t *testing.T) {
	const want = "W_SERVICE_HOST=10.96.0.7 W_PORT=tcp://10.96.0.7:80 W_PORT_80_TCP=tcp://10.96.0.7:80 W_PORT_80_TCP_PROTO=tcp " +
		"W_PORT_80_TCP_PORT=80 W_PORT_80_TCP_ADDR=10.96.0.7 W_SERVICE_PORT=80 W_SERVICE_PORT_HTTP=80"
	if got := strings.Join(serviceLinks("shop", "w", virtualWeb(), true), " "); got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

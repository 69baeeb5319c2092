package manifest

import (
	"fmt"
	"strings"
	"testing"
)

func TestServicesAndEndpointsAreRefusedByField(t *testing.T) {
	const service, subset = "kind: Service, spec: {ports: [{port: 80}], ", "kind: Endpoints, subsets: [{}, {"
	for body, want := range map[string]string{
		service + "type: NodePort, externalTrafficPolicy: Local, sessionAffinity: ClientIP, clusterIPs: [10.96.0.1]}": "[]",

		service + "type: ExternalName}":                               "spec.externalName: Required",
		service + "type: NodePort, clusterIP: None}":                  "spec.clusterIP: Invalid",
		service + "clusterIP: None, clusterIPs: [10.96.0.1]}":         "spec.clusterIPs[0]: Invalid",
		service + "externalTrafficPolicy: Local}":                     "spec.externalTrafficPolicy: Invalid",
		service + "internalTrafficPolicy: Near}":                      "spec.internalTrafficPolicy: Unsupported",
		service + "ipFamilies: [IPv6]}":                               "spec.ipFamilies: Not built",
		subset + "addresses: [{ip: 192.0.2.1}], ports: [{port: 1}]}]": "[]",
		subset + "addresses: [{ip: 192.0.2.1}], ports: [{}]}]":        "subsets[1].ports[0].port",
		subset + "notReadyAddresses: [{ip: 127.0.0.1}]}]":             "subsets[1].notReadyAddresses[0].ip: Invalid",
	} {
		found, err := Decode([]byte("{apiVersion: v1, metadata: {name: a}, "+body+"}"), "-", Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(lines(found[0].Errors)); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", body, got, want)
		}
	}
}

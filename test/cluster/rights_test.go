package cluster

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func TestOnHostsDefaultNodeExplainsRightsAndHostPaths(t *testing.T) {
	srv, zones := t.TempDir(), t.TempDir()
	err := errors.Join(os.Mkdir(srv+"/data", 0o755),
		os.WriteFile(zones+"/utc", []byte("zone"), 0o644), os.Symlink(zones+"/utc", zones+"/local"))
	if err != nil {
		t.Fatal(err)
	}
	c := startDefaultNode(t, "--host-path-allow", srv+","+zones+"/local")
	const mounts = "volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}, {name: c, mountPath: /c, readOnly: true}]"
	const volumes = "volumes: [{name: a, hostPath: {path: %s}}, {name: b, hostPath: {path: %s}}, {name: c, hostPath: {path: %s}}]"
	c.Apply(webPod("paths", "80", mounts, fmt.Sprintf(volumes, srv+"/data", srv+"/new", zones+"/local")))
	for field, context := range map[string]string{"NET_RAW": "{capabilities: {add: [NET_RAW]}}", "runAsUser: 100000": "{runAsUser: 100000}"} {
		_, err := c.run(webPod("right", "80", "securityContext: "+context), "apply", "--dry-run=server", "-f", "-")
		if text := fmt.Sprint(err); !strings.Contains(text, "without --allow-privileged-pods") || !strings.Contains(text, field) {
			t.Errorf("the dry run does not warn of %s: %v", field, err)
		}
	}
	c.mustBeReady("paths")
	if got := c.Muster("exec", "paths", "--", "sh", "-c", "chown 999 /b && ! touch /a/file 2>/dev/null && cat /c"); got != "zone" {
		t.Errorf("got %q, want the linked file", got)
	}
	remedy := "chown 2000000000:2000000000 " + srv + "/data"
	c.mustWarn("paths", "HostPathDenied", remedy)
	c.Eventually(30*time.Second, "why has the remedy", func() bool { return strings.Contains(c.Muster("why", "paths"), remedy) })
}

package hostgw

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

func TestPodsReachTheMetadataServiceOnlyIfAllowed(t *testing.T) {
	t.Parallel()
	hosts, cloud := segment(t, 2)
	hosts[1].net.mu.Lock()
	hosts[1].net.cfg.AllowCloudMetadata = true
	hosts[1].net.mu.Unlock()
	setCluster(t, hosts)
	refused, allowed := hosts[0].pod("a"), hosts[1].pod("b")
	cloud.serveTCP(":80")
	cloud.serveTCP(":53")
	for _, ip := range []string{"169.254.169.254", "100.100.100.200", "168.63.129.16"} {
		cloud.address("eth0", ip+"/32")
		for _, h := range hosts {
			h.route(ip+"/32", "192.0.2.99")
		}
		must(t, reaches(refused.namespace, ip+":53", "192.0.2.1"))
		must(t, reaches(hosts[0].namespace, ip+":80", "192.0.2.1"))
		must(t, reaches(allowed.namespace, ip+":80", "192.0.2.2"))
		must(t, func() error {
			if _, err := refused.queryTCP(ip + ":80"); !errors.Is(err, unix.ECONNREFUSED) {
				return errors.Join(errors.New("the connection is not refused"), err)
			}
			return nil
		})
	}
}

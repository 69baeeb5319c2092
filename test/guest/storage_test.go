package guest

import "strings"

// lateNFSWritesAndQuotas runs the tests of other packages that need a kernel with NFS and project
// quotas.
func lateNFSWritesAndQuotas(g guest) {
	g.sh("modprobe -a nfsd nfsv4 loop")
	for _, test := range []string{"volume-ARCH.test -test.run ProjectQuota", "cluster-ARCH.test -test.run OnNFS"} {
		out := g.sh("MUSTER_NFS=1 MUSTER_BIN=/usr/bin/muster ./" + strings.Replace(test, "ARCH", g.arch, 1) + " -test.v")
		g.contains(test, out, "--- PASS")
	}
}

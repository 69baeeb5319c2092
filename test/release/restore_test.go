package release

import (
	"crypto/rand"
	"fmt"
	"testing"
)

// applyDatabase creates a pod with a local claim. The argument is the name of its node.
const applyDatabase = `muster apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db-%[1]s}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db-%[1]s}
spec:
  nodeName: %[1]s
  volumes: [{name: data, persistentVolumeClaim: {claimName: db-%[1]s}}]
  containers: [{name: main, command: [sleep, infinity], volumeMounts: [{name: data, mountPath: /mnt}]}]
END`

// applySecret creates a Secret. The argument is its name.
const applySecret = `echo '{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "%s"}, "data": {"key": "b3Blbg=="}}' |
muster apply -f -`

// installedMachine returns a running machine after step 1.
func installedMachine(t *testing.T, n int) *machine {
	m := newMachine(t, n)
	m.boot()
	m.sh(awaitBoot)
	m.sh(step(t, 1))
	return m
}

func TestRestoreGuideBringsBackTheClusterAndKeepsVolumes(t *testing.T) {
	const page = "docs/guides/backup.md"
	save, guide := commands(t, page, "Take a snapshot", 1)[0], commands(t, page, "Restore", 2)
	newNetwork(t)
	m1, m2, m3 := installedMachine(t, 1), installedMachine(t, 2), installedMachine(t, 3)
	m1.sh(step(t, 2))
	join := m1.sh(step(t, 3))
	for _, m := range []*machine{m2, m3} {
		m.sh(join)
		m.sh(fmt.Sprintf(applyDatabase, m.name))
	}
	m3.sh(step(t, 4))
	m3.sh(fmt.Sprintf(applySecret, "early"))
	m3.awaitHealthy()
	m3.awaitLines("muster get pods", 2, `^db-\S+ +1/1 +Running`)

	var data string
	// backUp takes a snapshot on m3. It then changes the store, which a restore undoes, and the
	// volumes, which it must keep.
	backUp := func() {
		m3.sh("rm -f manual.snapshot")
		m3.sh(save)
		m3.sh(fmt.Sprintf(applySecret, "late"))
		data = rand.Text()
		m3.sh("for pod in db-m2 db-m3; do muster exec $pod -- sh -c 'echo " + data + " >/mnt/data'; done")
	}
	stop := func(coordinators ...*machine) {
		for _, m := range coordinators {
			m.sh("cd /var/lib/muster; [ ! -e coordinator-old ] || mv coordinator-old coordinator-" + rand.Text())
			m.sh(guide[0])
		}
	}
	restore := func(first *machine, others ...*machine) {
		sh(t, fmt.Sprintf("cd %s/srv; cp manual.snapshot secrets.key %s/srv/", m3.root, first.root))
		t.Log(first.sh(guide[1]))
		join := first.sh(step(t, 3))
		for _, m := range others {
			m.sh(join + " --no-agent")
		}
	}
	verify := func() {
		for _, m := range []*machine{m1, m2, m3} {
			m.awaitHealthy()
			m.sh("muster doctor")
		}
		m3.awaitLines("muster get secrets", 0, `^late `)
		m3.awaitLines("muster get secret early -o yaml", 1, `key: b3Blbg==`)
		m3.awaitLines("for pod in db-m2 db-m3; do muster exec $pod -- cat /mnt/data; done", 2, data)
	}

	t.Log(`a restore on the machine of "muster init"`)
	backUp()
	stop(m1, m2, m3)
	restore(m1, m2, m3)
	verify()

	t.Log(`a restore on a machine of "muster join", which has a volume`)
	backUp()
	stop(m1, m2, m3)
	restore(m2, m1, m3)
	verify()

	t.Log("a restore on a new machine with the address of a lost one")
	backUp()
	stop(m2, m3)
	m1.halt("poweroff")
	m1 = installedMachine(t, 1)
	restore(m1, m2, m3)
	m1.awaitLines("muster get nodes", 1, `^m1 +Lost`)
	m1.awaitLines("muster status", 0, "restored from a snapshot")
	m1.await("the lost node is deleted", func() error {
		_, err := m1.try("muster delete node m1")
		return err
	})
	m1.sh(m1.sh("muster token create --print-join-command"))
	verify()
}

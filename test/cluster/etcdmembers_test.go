package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// memberFault makes one member of an external etcd sick, and returns the repair.
type memberFault func(t *testing.T, member *etcdtest.Member) (repair func())

func cutMember(_ *testing.T, member *etcdtest.Member) func() {
	member.Cut()
	return member.Heal
}

func TestOnHostsAnExternalEtcdWorksWithOneSickMember(t *testing.T) {
	Binary(t)
	onlyInSoak(t)
	disks := []string{mountSmallDisk(t), mountSmallDisk(t), mountSmallDisk(t)}
	db := etcdtest.StartCluster(t, etcdtest.ClusterConfig{Disks: disks})
	testSickMembers(t, db, map[string]memberFault{
		"cut": cutMember,
		"stopped": func(_ *testing.T, member *etcdtest.Member) func() {
			member.Stop()
			return member.Continue
		},
		"disk-hangs": func(t *testing.T, member *etcdtest.Member) func() {
			return freezeDisk(t, disks[slices.Index(db.Members, member)])
		},
		"killed": func(_ *testing.T, member *etcdtest.Member) func() {
			member.Kill()
			return member.Restart
		},
	})
}

func TestOnHostsDebiansEtcdWorksWithOneMemberCutOff(t *testing.T) {
	Binary(t)
	onlyInSoak(t)
	db := etcdtest.StartCluster(t, etcdtest.ClusterConfig{Program: testenv.Program(t, "etcd")})
	testSickMembers(t, db, map[string]memberFault{"cut": cutMember})
}

// testSickMembers gives each fault to each member as a follower, so every coordinator loses the
// member that it uses. The last round hits etcd's leader.
func testSickMembers(t *testing.T, db *etcdtest.Cluster, faults map[string]memberFault) {
	m := startThreeMachines(t, machinesConfig{externalEtcd: true, etcdMembers: db.URLs(), timed: true})
	m.startPods()
	for name, fault := range faults {
		for round, role := range []string{"follower-1", "follower-2", "follower-3", "leader"} {
			t.Run(name+"-"+role, func(t *testing.T) {
				m.in(t).surviveSickMember(t, db, round%3, role == "leader", fault)
			})
			if t.Failed() {
				return // the member may still be sick
			}
		}
	}
}

func (m *machines) surviveSickMember(t *testing.T, db *etcdtest.Cluster, index int, leads bool, fault memberFault) {
	const goal = 5 * time.Second
	sick := db.Members[index]
	if leads {
		db.Elect(sick)
	} else {
		db.Elect(db.Next(sick))
	}
	m.awaitHealthy()
	pods := m.awaitPodsAtHome()
	termsBefore := m.countTerms()
	history, writes := m.recordHistory(), m.startWriting()
	checkWatch := m.writeAndWatch()

	repair := fault(t, sick)
	began := time.Now()
	db.Next(sick).AwaitStatus()
	etcdWorks := time.Now()
	m.await("a write succeeds", func() bool { return !writes.firstAfter(etcdWorks).IsZero() })
	m.awaitSickMembers(index)
	time.Sleep(m.LeaseTTL + time.Second - time.Since(began))
	pause := writes.stop(etcdWorks)

	// In etcd 3.4, a member that returns causes an election. That time does not count either.
	writes = m.startWriting()
	repair()
	sick.AwaitStatus()
	repaired := time.Now()
	m.awaitSickMembers()
	m.awaitHealthy()
	pause = max(pause, writes.stop(repaired))

	ended := m.countTerms() - termsBefore
	t.Logf("etcd works after %v; then writes pause for at most %v; %d terms end", etcdWorks.Sub(began).Round(time.Millisecond), pause, ended)
	if pause > goal {
		t.Errorf("want a pause of at most %v", goal)
	}
	history.mustBeLinearizable()
	checkWatch()
	m.mustHaveSingleWriters()
	if leads {
		return
	}
	if ended > 1 {
		t.Error("want the end of at most one term")
	}
	m.mustHaveSamePods(pods)
}

func (m *machines) countTerms() (terms int) {
	for i := range 3 {
		terms += len(m.logged(coordinatorName(i), "elected", "revision"))
	}
	return terms
}

// awaitSickMembers waits until "muster status" names exactly the given members of etcd.
func (m *machines) awaitSickMembers(want ...int) {
	m.t.Helper()
	m.await(fmt.Sprint("the status names the members ", want), func() bool {
		status := pollCall(m.api.Cluster.GetStatus, &musterv1.GetStatusRequest{})
		var named []int
		for i, endpoint := range m.etcdEndpoints {
			if strings.Contains(fmt.Sprint(status.GetWarnings()), endpoint) {
				named = append(named, i)
			}
		}
		return status != nil && slices.Equal(named, want)
	})
}

// writeAndWatch creates ConfigMaps until its result is called. A watch must then have shown each
// acknowledged one exactly once, and only rising revisions.
func (m *machines) writeAndWatch() (check func()) {
	ctx, cancel := context.WithCancel(m.t.Context())
	var seen sync.Map
	var watching sync.WaitGroup
	m.t.Cleanup(watching.Wait)
	watching.Go(func() {
		for event, err := range client.Watch[*musterv1.ConfigMap](ctx, m.api, &musterv1.WatchConfigMapsRequest{}) {
			meta := event.Object.GetMeta()
			if err != nil || meta == nil {
				continue
			}
			before, known := seen.Swap(meta.GetName(), meta.GetRevision())
			writtenOnce := strings.HasPrefix(meta.GetName(), "written-")
			if known && (writtenOnce || meta.GetRevision() <= before.(int64)) {
				m.t.Errorf("the watch shows %s at revision %d, and then at %d", meta.GetName(), before, meta.GetRevision())
			}
		}
	})
	stop := (&localGroup{machines: m}).keepWriting()
	return func() {
		defer cancel()
		written := stop()
		m.await("the watch shows all acknowledged writes", func() bool {
			return !slices.ContainsFunc(written, func(name string) bool {
				_, known := seen.Load(name)
				return !known
			})
		})
	}
}

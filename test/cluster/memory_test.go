package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/kind"
)

// The benchmarks in this file report the coordinator's anonymous resident memory in MiB. That
// excludes the mapped database file, which the kernel can drop at any time. If MUSTER_BASELINE_BIN
// names another build, it gets the same steps, and the ratio is reported too.

// builds has one cluster without agents for MUSTER_BIN, and a second one for MUSTER_BASELINE_BIN.
type builds []build

func startBuilds(b *testing.B) builds {
	b.Helper()
	metrics := WithCoordinator("--metrics-auth=none")
	all := builds{{Start(b, 0, metrics)}}
	if baseline := os.Getenv("MUSTER_BASELINE_BIN"); baseline != "" {
		all = append(all, build{Start(b, 0, metrics, func(c *Cluster) { c.bin = baseline })})
	}
	return all
}

// report runs a step for each build in turn, and reports the number of MiB that it returns.
func (all builds) report(b *testing.B, name string, step func(build) float64) {
	b.Helper()
	own := step(all[0])
	b.ReportMetric(own, name+"-MiB")
	if len(all) > 1 {
		baseline := step(all[1])
		b.ReportMetric(baseline, name+"-baseline-MiB")
		b.ReportMetric(own/baseline, name+"-ratio")
	}
}

var rssAnon = regexp.MustCompile(`RssAnon:\s*(\d+) kB`)

func anonymousMiB(p *Process) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	found := rssAnon.FindSubmatch(status)
	if found == nil {
		return 0 // the process has exited, which fails the step
	}
	kib, _ := strconv.ParseFloat(string(found[1]), 64)
	return kib / 1024
}

// build is a cluster without agents, whose coordinator is measured.
type build struct{ *Cluster }

// peakDuring returns the coordinator's highest memory use while do runs. It samples every 2 ms.
func (c build) peakDuring(do func()) (peak float64) {
	p, done := c.Process("coordinator"), make(chan struct{})
	var sampling sync.WaitGroup
	defer sampling.Wait()
	defer close(done)
	sampling.Go(func() {
		for {
			peak = max(peak, anonymousMiB(p))
			select {
			case <-done:
				return
			case <-time.After(2 * time.Millisecond):
			}
		}
	})
	do()
	return
}

// peakOfNextStart restarts the coordinator, and returns its highest memory use until it has served
// for two seconds.
func (c build) peakOfNextStart() float64 {
	p := c.Process("coordinator")
	c.noError(p.Signal(syscall.SIGTERM))
	p.Wait(c.t, time.Minute)
	c.startCoordinator("coordinator", c.join)
	return c.peakDuring(func() {
		c.Eventually(5*time.Minute, "the coordinator answers", func() bool {
			_, err := c.Try("status")
			return err == nil
		})
		time.Sleep(2 * time.Second)
	})
}

func (c build) dialAPI() *grpc.ClientConn {
	config, err := clientconfig.Load(filepath.Join(c.dataDir("coordinator"), "client.yaml"))
	c.noError(err)
	context, err := config.Context(config.CurrentContext)
	c.noError(err)
	conn, err := context.Dial()
	c.noError(err)
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// writeConfigMaps writes values of the given size in bytes to a number of ConfigMaps in turn.
func (c build) writeConfigMaps(writes, objects, size int) {
	conn := c.dialAPI()
	for i := range writes {
		m := &musterv1.ConfigMap{
			Meta: &musterv1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("c", i%objects)},
			Data: map[string]string{"k": fmt.Sprintf("%08d", i) + strings.Repeat("x", size-8)},
		}
		_, err := kind.ConfigMap.Call(c.t.Context(), conn, kind.Update, kind.Request{Object: m, AllowMissing: true})
		c.noError(err)
	}
}

var storeSize = regexp.MustCompile(`(?m)^muster_store_size_bytes\S* (\S+)`)

func (c build) storeMiB() float64 {
	size, err := strconv.ParseFloat(storeSize.FindStringSubmatch(c.scrape("coordinator"))[1], 64)
	c.noError(err)
	return size / (1 << 20)
}

// BenchmarkMemoryAfterRewrites writes 100 kB to one ConfigMap 3,000 times. It takes 11 minutes,
// because it waits for etcd's compaction.
func BenchmarkMemoryAfterRewrites(b *testing.B) {
	all := startBuilds(b)
	all.report(b, "writing", func(c build) float64 { return c.peakDuring(func() { c.writeConfigMaps(3000, 1, 100_000) }) })
	for _, c := range all {
		c.Eventually(20*time.Minute, "the store is compacted", func() bool {
			time.Sleep(5 * time.Second)
			return c.storeMiB() < 50
		})
	}
	all.report(b, "compacted", func(c build) float64 { return anonymousMiB(c.Process("coordinator")) })
	all.report(b, "start", build.peakOfNextStart)
}

// BenchmarkMemoryOfLargeObjects stores 600 ConfigMaps of 500 kB, which is 286 MiB.
func BenchmarkMemoryOfLargeObjects(b *testing.B) {
	all := startBuilds(b)
	all.report(b, "writing", func(c build) float64 { return c.peakDuring(func() { c.writeConfigMaps(600, 600, 500_000) }) })
	all.report(b, "start", build.peakOfNextStart)
}

// BenchmarkMemoryOfWatches opens 50 watches of 2,000 pods, each on its own connection.
func BenchmarkMemoryOfWatches(b *testing.B) {
	const watches, pods = 50, 2000
	all := startBuilds(b)
	all.report(b, "before", func(c build) float64 {
		c.Apply(fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: %d,
  selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [
    {name: web, command: [sleep, "1000"], readinessProbe: {httpGet: {path: /, port: 8080}}}]}}}}`, pods))
		c.Eventually(5*time.Minute, "all pods exist", func() bool { return strings.Count(c.Muster("get", "pods", "-o", "name"), "\n") == pods })
		time.Sleep(5 * time.Second)
		return anonymousMiB(c.Process("coordinator"))
	})
	all.report(b, "watching", func(c build) float64 {
		return c.peakDuring(func() {
			var syncing sync.WaitGroup
			for range watches {
				watch, err := musterv1.NewPodServiceClient(c.dialAPI()).WatchPods(b.Context(), &musterv1.WatchPodsRequest{})
				c.noError(err)
				syncing.Go(func() {
					for i := range pods + 1 {
						if resp, err := watch.Recv(); err != nil || (resp.GetType() == musterv1.ChangeType_CHANGE_TYPE_SYNCED) != (i == pods) {
							b.Errorf("response %d: %v, %v", i, resp.GetType(), err)
							return
						}
					}
				})
			}
			syncing.Wait()
			time.Sleep(2 * time.Second)
		})
	})
}

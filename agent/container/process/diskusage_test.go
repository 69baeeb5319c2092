package process_test

import (
	"testing"

	"github.com/musterhq/muster/agent/container"
)

func TestDiskUsageCountsEveryPlaceThatAPodCanWriteTo(t *testing.T) {
	t.Parallel()
	const write = "head -c 1048576 /dev/zero"
	for name, script := range map[string]string{
		"temporary file":          write + " >/tmp/f",
		"pod directory":           write + " >$POD/f",
		"termination log":         write + " >/tmp/termination-log",
		"log":                     write,
		"deleted file":            "exec 3>/tmp/f; rm /tmp/f; " + write + " >&3",
		"deleted file in the pod": "exec 3>$POD/f; rm $POD/f; " + write + " >&3",
		"deep tree":               "cd /tmp; mkdir -p $(printf 'd/%.0s' $(seq 300))",
	} {
		for _, inImage := range []bool{false, true} {
			t.Run(name+map[bool]string{true: " in an image"}[inImage], func(t *testing.T) {
				var b *fixture
				dir := container.PodDirInImage
				if inImage {
					b = newImageFixture(t, userNamespace)
				} else {
					b = newFixture(t)
					b.needs(container.IsolationFull)
					dir = b.Dirs(b.listedPod().PodRef).Pod
				}
				b.sh("POD="+dir+"; "+script+"; sleep 3600", func(c *container.ContainerConfig) { c.TerminationMessagePath = "/tmp/termination-log" })
				b.until("the usage includes the data", func() bool {
					u, err := b.DiskUsage(b.ctx, b.listedPod().PodRef)
					return err == nil && u.Bytes >= 1<<20 && u.Inodes > 0
				})
			})
		}
	}
}

func TestDiskUsageOmitsMemory(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs(container.IsolationFull)
	ref := b.addPod(func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", Memory: true, GID: -1}} })
	b.runIn(ref, "c", "head -c 1048576 /dev/zero >/volume/f", func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{{Volume: "v", Target: "/volume"}}
	})
	if u, err := b.DiskUsage(b.ctx, ref); err != nil || u.Bytes >= 1<<20 {
		t.Errorf("usage %+v, %v", u, err)
	}
}

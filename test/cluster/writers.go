package cluster

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Writers detects instances of a fenced pod that run at the same time. Each instance repeatedly
// appends its epoch to a shared counter file. Small appends are atomic, so the file shows the order
// of the writes. If an older epoch follows a newer epoch, two instances overlapped.
type Writers struct {
	path string
}

// NewWriters returns a Writers, which detects overlapping instances of a pod. All pods can write to
// the directory of its file.
func (c *Cluster) NewWriters(name string) *Writers {
	c.t.Helper()
	dir := filepath.Join(c.Dir, "shared")
	if err := os.MkdirAll(dir, 0o777); err != nil {
		c.t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o777); err != nil {
		c.t.Fatal(err)
	}
	return &Writers{path: filepath.Join(dir, name)}
}

// Manifest returns a fenced pod that repeatedly appends its epoch to w's file. The writing process
// leaves the container's process group with setsid, so killing that group does not stop it.
func (w *Writers) Manifest(name string) string {
	return w.manifest(name, "",
		"(setsid sh -c 'while :; do echo $MUSTER_EPOCH >> $COUNTER; sleep 0.02; done' >/dev/null 2>&1 &) &\nexec sleep 1000000")
}

// manifest returns a pod that runs a shell script. The pod has the given resource limits, such as
// "cpu: 20m". The script finds the path of w's file in $COUNTER.
func (w *Writers) manifest(name, limits, script string) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata:
  name: %s
  annotations: {muster.dev/failover: fenced}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: writer
    command: [sh, -c]
    args:
    - |
      %s
    env:
    - {name: COUNTER, value: %s}
    resources: {limits: {%s}}
    volumeMounts:
    - {name: shared, mountPath: %s}
  volumes:
  - name: shared
    hostPath: {path: %s, type: Directory}
`, name, strings.ReplaceAll(script, "\n", "\n      "), w.path, limits, filepath.Dir(w.path), filepath.Dir(w.path))
}

// Epochs returns the distinct epochs that the pod's instances wrote to their shared file, in order.
// It returns an error if two instances ran at the same time.
func (w *Writers) Epochs() ([]int64, error) {
	f, err := os.Open(w.path)
	if os.IsNotExist(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var epochs []int64
	lines := bufio.NewScanner(f)
	for n := 1; ; n++ {
		if !lines.Scan() {
			break
		}
		e, err := strconv.ParseInt(strings.TrimSpace(lines.Text()), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("line %d of the counter: %w", n, err)
		}
		switch last := len(epochs) - 1; {
		case last < 0 || e > epochs[last]:
			epochs = append(epochs, e)
		case e < epochs[last]:
			return epochs, fmt.Errorf("two writers: line %d of the counter has epoch %d after %d", n, e, epochs[last])
		}
	}
	return epochs, lines.Err()
}

package compare

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

const (
	nodeName = "node-1"
	nodeIP   = "10.80.0.1"
	// nodeDir is the host's directory for data. Its path and its mount flags are the same on every
	// machine.
	nodeDir = "/run/node"
	// window limits the pods that run at the same time.
	window = 24
	// patience limits each wait. It is far longer than any pod needs, because other tests may share
	// the CPU.
	patience = 2 * time.Minute
)

// node is the API of a cluster with one node.
type node interface {
	// create stores the objects, and returns the error for each refused object by its name.
	create(objects []object) (refused map[string]string)
	pods() []any
	log(pod, container string) string
	remove(pod string)
	// allocatable returns the node's status.allocatable.
	allocatable() any
}

// pushImages returns a registry with the images that the pods use. The repository "private" needs a
// password.
func pushImages(t *testing.T) http.Handler {
	program := filepath.Join(t.TempDir(), "reporter")
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", program, "./reporter")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the reporter: %v\n%s", err, out)
	}
	type file = imagetest.File
	reporter := readFile(t, program)
	busyBox := imagetest.BusyBoxFiles(t)
	bindService := "\x01\x00\x00\x02\x00\x04" + strings.Repeat("\x00", 14) // cap_net_bind_service=ep
	scratch := imagetest.Layer(t, file{Name: "bin/"}, file{Name: "bin/reporter", Content: reporter, Mode: 0o755})
	layer := imagetest.Layer(t, append(busyBox,
		file{Name: "bin/pause -> reporter"},
		file{Name: "bin/setuid", Content: reporter, Mode: 0o4755},
		file{Name: "bin/capable/"},
		file{Name: "bin/capable/grep", Content: busyBox[1].Content, Mode: 0o755, Xattrs: map[string]string{"security.capability": bindService}},
		file{Name: "bin/no-interpreter", Content: "echo ran\n", Mode: 0o755},
		file{Name: "tmp/", Mode: 0o1777},
		file{Name: "root/", Mode: 0o700},
		file{Name: "home/"}, file{Name: "home/app/", UID: 1000, GID: 1000},
		file{Name: "seeded/", Mode: 0o750, UID: 1000, GID: 1000}, file{Name: "seeded/file", Content: "seed", UID: 1000, GID: 1000},
		file{Name: "etc/"},
		file{Name: "etc/passwd", Content: "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n"},
		file{Name: "etc/group", Content: "root:x:0:\nwheel:x:10:root\napp:x:1000:\nextra:x:1500:app\n"},
	)...)
	images, path := imagetest.NewRegistry(t), []string{"PATH=/bin"}
	for name, config := range map[string]imagetest.Config{
		"base":    {Env: path},
		"private": {Env: path, User: "1000"},
		"pause":   {User: "65535:65535", Entrypoint: []string{"/bin/pause", "sleep"}},
		"bare":    {},
		"numeric": {Env: path, User: "1234:5678"},
		"unknown": {Env: path, User: "unknown"},
		"group":   {Env: []string{"PATH=/bin", "A=1", "A=2", "B=c=d", "HOME=/image", "HOSTNAME=image"}, User: "app:wheel"},
		"app": {
			Env: []string{"PATH=/bin", "FROM_IMAGE=1", "BOTH=image"}, User: "app", WorkingDir: "/srv/here", StopSignal: "SIGUSR1",
			Volumes: map[string]struct{}{"/seeded": {}}, Entrypoint: []string{"echo", "entry point:"}, Cmd: []string{"cmd"},
		},
	} {
		images.Push(t, name+":1", imagetest.Image(t, config, scratch, layer))
	}
	images.Push(t, "scratch:1", imagetest.Image(t, imagetest.Config{}, scratch))
	images.Push(t, "links:1", imagetest.Image(t, imagetest.Config{WorkingDir: "/var/run"}, scratch, layer, imagetest.Layer(t,
		file{Name: "run/"}, file{Name: "var/"}, file{Name: "var/run -> /run"}, file{Name: "v -> run/v"},
		file{Name: "etc/"}, file{Name: "etc/resolv.conf -> ../run/resolv.conf"}, file{Name: "etc/hosts", Content: "10.9.9.9 image\n"},
	)))
	images.SetHook(func(w http.ResponseWriter, r *http.Request) bool {
		_, password, _ := r.BasicAuth()
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		if password == "secret" || !strings.HasPrefix(r.URL.Path, "/v2/private/") {
			return false
		}
		w.WriteHeader(http.StatusUnauthorized)
		return true
	})
	return images
}

// host is a simulated machine. All hosts have the same name, address and files.
type host struct {
	t   *testing.T
	net *simhosttest.Net
	// dir is nodeDir as the test sees it.
	dir string
}

func newHost(t *testing.T, images http.Handler) *host {
	dir, err := os.MkdirTemp("/var/tmp", "muster-compare-") // /tmp may be in memory
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	h := &host{t, simhosttest.New(t, nodeName), dir}
	h.sh(`mkdir ` + nodeDir + `; mount --bind ` + dir + ` ` + nodeDir + `; mount -o remount,bind,suid,dev,exec ` + nodeDir + `
		cd ` + nodeDir + `; chmod 755 .
		printf 'nameserver 10.80.0.53\nsearch corp.example\noptions timeout:1\n' >resolv.conf
		printf '127.0.0.1 localhost\n10.80.0.1 node-1\n10.80.0.9 printer\n' >hosts
		for file in resolv.conf hosts; do
			target=$(readlink -m /etc/$file)
			case $target in /run/*) mkdir -p "${target%/*}"; touch "$target" ;; esac
			mount --bind $file "$target"
		done
		mkdir -p paths/of-root paths/of-app; echo content >paths/file; echo content >paths/of-app/file; chown -R 1000:1000 paths/of-app`)
	var listener net.Listener
	must(t, h.net.Do(nodeName, func() (err error) {
		listener, err = net.Listen("tcp", registry)
		return err
	}))
	server := &http.Server{Handler: images}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	return h
}

// sh runs a script in the host.
func (h *host) sh(script string) {
	h.t.Helper()
	_, err := h.run(exec.Command("sh", "-ec", "umask 022; "+script))
	must(h.t, err)
}

// run runs a command in the host, and returns its stdout. The error includes its stderr.
func (h *host) run(cmd *exec.Cmd) (string, error) {
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	must(h.t, h.net.Start(nodeName, cmd))
	if err := cmd.Wait(); err != nil {
		return stdout.String(), fmt.Errorf("%s: %w: %s", cmd.Args[0], err, &stderr)
	}
	return stdout.String(), nil
}

// start runs a server in the host until the test ends. A failed test shows the end of the server's
// log.
func (h *host) start(name string, cmd *exec.Cmd) {
	log, err := os.Create(filepath.Join(h.dir, name+".log"))
	must(h.t, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	must(h.t, h.net.Start(nodeName, cmd))
	go cmd.Wait() // returns when the host is removed
	h.t.Cleanup(func() {
		if text := readFile(h.t, log.Name()); h.t.Failed() {
			h.t.Logf("%s:\n%s", name, text[max(0, len(text)-2000):])
		}
	})
}

func (h *host) dial(ctx context.Context, address string) (conn net.Conn, err error) {
	err = h.net.Do(nodeName, func() error {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
		return err
	})
	return conn, err
}

// await calls try until it succeeds.
func (h *host) await(try func() error) {
	h.t.Helper()
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		if err := try(); err == nil || time.Since(start) > patience {
			must(h.t, err)
			return
		}
	}
}

// raiseFileLimit makes the servers inherit this process's limit of open files. By default, Go
// restores a lower one for children.
func raiseFileLimit(t *testing.T) {
	var limit syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	limit.Max = min(limit.Max, 1<<20) // the most that muster gives a container
	limit.Cur = limit.Max
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
}

// runPods runs each pod to its last state, and returns the reports.
func runPods(t *testing.T, n node, waiting []pod) reports {
	all := reports{}
	running := map[string]pod{}
	started := map[string]time.Time{}
	allocatable := n.allocatable()
	for len(waiting)+len(running) > 0 {
		if free := min(window-len(running), len(waiting)); free > 0 && len(running) <= window*2/3 {
			var manifests []object
			for _, p := range waiting[:free] {
				manifests = append(manifests, p.manifest)
			}
			refused := n.create(manifests)
			for _, p := range waiting[:free] {
				if why, ok := refused[p.objectName()]; ok {
					t.Logf("%s is refused: %s", p.name, why)
					all[p.name+"/status"] = report{"refused": "true"}
					continue
				}
				running[p.objectName()], started[p.name] = p, time.Now()
			}
			waiting = waiting[free:]
		}
		time.Sleep(200 * time.Millisecond)
		for _, o := range n.pods() {
			p, ok := running[at(o, "metadata", "name").(string)]
			if !ok {
				continue
			}
			status := statusReport(o)
			if !p.settled(status) {
				if time.Since(started[p.name]) < patience {
					continue
				}
				t.Errorf("%s has not reached its last state:\n%s", p.name, status)
			}
			found := reports{p.name + "/status": status}
			for _, c := range slices.Concat(list(o, "status", "initContainerStatuses"), list(o, "status", "containerStatuses")) {
				if name := at(c, "name").(string); at(c, "state", "terminated") != nil && status[name+" state.reason"] != "StartError" {
					found.addLog(p.name+"/"+name, n.log(p.objectName(), name))
				}
			}
			for name, r := range found {
				all[name] = normalize(r, p, o, allocatable)
			}
			n.remove(p.objectName())
			delete(running, p.objectName())
		}
	}
	return all
}

func list(v any, path ...string) []any {
	items, _ := at(v, path...).([]any)
	return items
}

// settled reports whether the pod has reached its last state.
func (p pod) settled(status report) bool {
	text := status.String()
	switch {
	case status["needs"] != "", cannotStart.MatchString(text):
		return true
	case finished(status["phase"]):
		// The kubelet may report the phase before it has stopped the pod.
		return status["condition PodReadyToStartContainers"] != "True" && !strings.Contains(text, " state: running")
	}
	return p.until != nil && p.until.MatchString(text)
}

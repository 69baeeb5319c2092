package checks

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// The addresses of the private network. Servers listen on the live ones. The closed ones refuse
// connections, and respond to pings.
const (
	live4, closed4, silent4 = "192.0.2.1", "192.0.2.2", "192.0.2.9"
	live6, closed6, silent6 = "2001:db8::1", "2001:db8::2", "2001:db8::9"
	unrouted4, unrouted6    = "203.0.113.1", "2001:db8:1::1"
	// host resolves to live4, like all names in its domain that no case has defined.
	host = "www.example.test"
)

// setup builds the network. Without ARP, packets for the other addresses of the link are lost
// without an error.
const setup = `
mount -t proc proc /proc
ip link set lo up
ip link add lan type veth peer name void
ip link set lan arp off up
ip link set void up
for n in 1 2; do
	ip address add 192.0.2.$n/24 dev lan
	ip address add 2001:db8::$n/64 dev lan nodad
done
echo 'nameserver 127.0.1.1' >resolv.conf
echo 'hosts: files dns' >nsswitch.conf
printf '127.0.0.1 localhost\n192.0.2.1 Listed.Hosts.Test answers.hosts.test\n' >hosts
for file in resolv.conf nsswitch.conf hosts; do mount --bind $file /etc/$file; done
`

// useResolver runs a program with the files of the resolver $0.
const useResolver = `set -e
mount --bind "$0.conf" /etc/resolv.conf
if [ -e "$0.nsswitch" ]; then mount --bind "$0.nsswitch" /etc/nsswitch.conf; fi
exec "$@"
`

// inNamespace is set in the environment of the test process that has its own namespaces.
const inNamespace = "MUSTER_COMPARE_NAMESPACE"

// TestMain runs the tests again in new namespaces. All servers and programs end with that process.
func TestMain(m *testing.M) {
	if os.Getenv("MUSTER_REFERENCES") == "" || os.Getenv(inNamespace) != "" || os.Geteuid() != 0 {
		os.Exit(m.Run())
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(os.Environ(), inNamespace+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL,
	}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests have ended with:", err)
		os.Exit(1)
	}
}

type object = map[string]any

// testCase is one target, with the same question in the language of each prober.
type testCase struct {
	// name is the area and the traits, joined by slashes.
	name string
	// resolver names the files NAME.conf and, if it exists, NAME.nsswitch, or is a key of
	// proxySetups. It is empty for a name server that works.
	resolver string
	// check is the spec of muster's check. If it is nil, "muster convert" translates the module.
	check object
	// module and target are for blackbox_exporter.
	module object
	target string
	// client is the command line of curl or dig, if any. accepts judges its output after the exit
	// status 0.
	client  []string
	accepts func(output string) bool
}

// world has the servers and their cases. The servers keep no state, so a case can be probed any
// number of times.
type world struct {
	*testing.T
	dir   string
	cases []*testCase
	// lastPort is below the ports that the kernel chooses.
	lastPort int
	// root is the CA that all probers trust. It has signed issuer, which has signed leaf.
	root, issuer, leaf *identity
	// secrets has the data of muster's Secrets by name.
	secrets map[string]object
	// proxies has the URL of each of proxySetups.
	proxies map[string]*url.URL
}

func newWorld(t *testing.T) *world {
	w := &world{T: t, dir: t.TempDir(), lastPort: 10000, secrets: map[string]object{}}
	// The programs outlive the test's directory, so they get a file system of their own.
	w.must(syscall.Mount("tmpfs", w.dir, "tmpfs", 0, ""))
	t.Cleanup(func() { w.must(syscall.Unmount(w.dir, syscall.MNT_DETACH)) })
	w.run("sh", "-ec", setup)
	w.createAuthorities()
	w.addNameCases()
	w.addGetentCases()
	w.addDNSCases()
	w.addProxyCases()
	w.addConvertCases()
	w.addHTTPCases()
	w.addStreamCases()
	w.addHTTP2Cases()
	w.addRedirectCases()
	w.addTLSCases()
	return w
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// must returns a value that only a bug in the test can make invalid.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// write creates a file in the directory in which all programs run, and returns its path.
func (w *world) write(name, content string) string {
	path := filepath.Join(w.dir, name)
	w.must(os.WriteFile(path, []byte(content), 0o600))
	return path
}

// command prepares a program that uses a resolver, and trusts only the world's root.
func (w *world) command(resolver string, args ...string) *exec.Cmd {
	if resolver != "" {
		args = append([]string{"unshare", "-m", "sh", "-c", useResolver, resolver}, args...)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = w.dir
	cmd.Env = []string{
		"PATH=/usr/sbin:" + os.Getenv("PATH"), "HOME=" + w.dir, "MUSTER_CONFIG=dev/client.yaml",
		"SSL_CERT_FILE=" + w.dir + "/root.crt", "SSL_CERT_DIR=/nonexistent",
	}
	return cmd
}

func (w *world) run(args ...string) string {
	w.Helper()
	cmd := w.command("", args...)
	output, err := cmd.Output()
	if err != nil {
		w.Fatalf("%s: %s", cmd, explain(err))
	}
	return string(output)
}

// start runs a server, and returns a function that waits for its readiness.
func (w *world) start(resolver string, args ...string) (await func(ready func() error)) {
	log := must(os.CreateTemp(w.dir, "log"))
	defer log.Close()
	cmd := w.command(resolver, args...)
	cmd.Stdout, cmd.Stderr = log, log
	w.must(cmd.Start())
	return func(ready func() error) {
		deadline := time.Now().Add(time.Minute)
		for err := ready(); err != nil; err = ready() {
			if time.Now().After(deadline) {
				w.Fatalf("%s is not ready: %v\n%s", cmd, err, must(os.ReadFile(log.Name())))
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func listens(port string) func() error {
	return func() error {
		c, err := net.Dial("tcp", live4+":"+port)
		if err != nil {
			return err
		}
		return c.Close()
	}
}

func (w *world) newPort() string {
	w.lastPort++
	return strconv.Itoa(w.lastPort)
}

// listen starts a server on a new port of both live addresses.
func (w *world) listen(serve func(net.Listener) error) (port string) {
	port = w.newPort()
	for _, address := range []string{live4, live6} {
		listener := must(net.Listen("tcp", net.JoinHostPort(address, port)))
		go func() { _ = serve(listener) }()
	}
	return port
}

// serve starts a server that closes each connection when handle has returned.
func (w *world) serve(handle func(net.Conn)) (port string) {
	return w.listen(func(listener net.Listener) error {
		for {
			c, err := listener.Accept()
			if err != nil {
				return err
			}
			go func() {
				defer c.Close()
				handle(c)
				_ = c.(*net.TCPConn).CloseWrite()
				awaitClose(c) // unread data would cause a reset
			}()
		}
	})
}

// send reports whether the client is still there.
func send(c io.Writer, text string) bool {
	_, err := io.WriteString(c, text)
	return err == nil
}

func awaitClose(c net.Conn) { _, _ = io.Copy(io.Discard, c) }

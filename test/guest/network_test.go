package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

const (
	tap = "lan0"
	// The outside server is behind the guest's gateway. It responds with the client's address.
	outsideIP   = "192.0.2.1"
	outsideName = "outside.example.com"

	webServer  = "echo web >/data/index.html; httpd -f -p 8080 -h /data"
	webProbe   = "readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}"
	webService = `{apiVersion: v1, kind: Service, metadata: {name: web},
  spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}}`
)

// startLAN makes the test's network namespace the guest's gateway, DNS server and outside world.
// The namespace has a route to the guest's pods.
func startLAN(t *testing.T) {
	ip := exec.Command("ip", "-batch", "-")
	ip.Stdin = strings.NewReader(fmt.Sprintf(`link set lo up
		address add %s/32 dev lo
		tuntap add %[2]s mode tap
		address add %s/24 dev %[2]s
		link set %[2]s up
		route add 10.77.0.0/16 via %[4]s
`, outsideIP, tap, hostIP, guestIP))
	if out, err := ip.CombinedOutput(); err != nil {
		t.Fatalf("set up the network: %v: %s", err, out)
	}

	listener, err := net.Listen("tcp", outsideIP+":80")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprintln(w, client)
	}))

	conn, err := net.ListenPacket("udp", hostIP+":53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.RecursionAvailable = true
		if q := query.Question[0]; q.Name != outsideName+"." {
			reply.Rcode = dns.RcodeNameError
		} else if q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: net.ParseIP(outsideIP)}}
		}
		w.WriteMsg(reply)
	}))
}

// startWebAndClient starts a server with a Service, and a client. It returns a function that tries
// every kind of connection once.
func (g guest) startWebAndClient() (tryNetwork func() error) {
	g.Helper()
	g.apply(webService)
	g.start(pod{name: "web", script: webServer, container: webProbe}, pod{name: "client", script: "exec sleep infinity"})
	podIP := g.muster("get", "pod", "web", "-o", "jsonpath={.status.podIP}")
	clusterIP := g.muster("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
	from := func(pod, command string) func() (string, error) {
		return func() (string, error) { return g.tryMuster("exec", pod, "--", "sh", "-c", "timeout 3 "+command) }
	}
	paths := []struct {
		name, want string
		try        func() (string, error)
	}{
		{"pod to pod", "web", from("client", "wget -qO- http://"+podIP+":8080")},
		{"cluster IP", "web", from("client", "wget -qO- http://"+clusterIP)},
		{"a pod to its own Service", "web", from("web", "wget -qO- http://"+clusterIP)},
		{"node port", "web", func() (string, error) { return get(g.alive, guestIP+":30080") }},
		{"a machine in pod-access-from to a pod", "web", func() (string, error) { return get(g.alive, podIP+":8080") }},
		{"pod to outside", guestIP, from("client", "wget -qO- http://"+outsideIP)},
		{"DNS for a Service", clusterIP, from("client", "nslookup -type=a web.default.svc.cluster.local")},
		{"DNS for an outside name", outsideIP, from("client", "nslookup -type=a "+outsideName)},
	}
	return func() error {
		results := make(chan error)
		for _, p := range paths {
			go func() {
				if out, err := p.try(); err != nil || !strings.Contains(out, p.want) {
					results <- fmt.Errorf("%s fails: got %q, want %q", p.name, out, p.want)
				} else {
					results <- nil
				}
			}()
		}
		var err error
		for range paths {
			err = errors.Join(err, <-results)
		}
		return err
	}
}

func get(ctx context.Context, address string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address, nil)
	if err != nil {
		return "", err
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 10 * time.Second}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func networkWorksWithoutAFirewall(g guest) {
	tryNetwork := g.startWebAndClient()
	g.eventually(tryNetwork)
	// systemd-resolved writes "search .". With that dot in a pod's list, musl 1.2.3 finds no
	// outside name.
	g.contains("the node's resolv.conf", g.sh("cat /etc/resolv.conf"), "search .")
	g.equal("the pod's search list", g.exec("client", "grep search /etc/resolv.conf"),
		"search default.svc.cluster.local svc.cluster.local cluster.local")

	g.sh("systemctl restart nftables systemd-networkd") // Debian's nftables.conf flushes all rules
	g.eventually(tryNetwork)
	g.contains("the tunnel", g.sh("ip -details link show up type vxlan"), "dstport 7708")

	podIP := g.muster("get", "pod", "web", "-o", "jsonpath={.status.podIP}")
	stranger := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(outsideIP)}, Timeout: 10 * time.Second}
	if conn, err := stranger.Dial("tcp", podIP+":8080"); err == nil {
		conn.Close()
		g.Error("an address outside pod-access-from reaches a pod")
	}
}

// stopDocker stops Docker, and removes what it leaves in the kernel. The agent restores its own
// rules.
const stopDocker = "systemctl stop docker.socket docker containerd; ip link del docker0; nft flush ruleset; modprobe -r br_netfilter"

// mustWorkWithDocker checks that the pods and Docker's containers have a network, and that the node
// reports no problem.
func (g guest) mustWorkWithDocker(tryNetwork func() error) {
	g.Helper()
	g.eventually(tryNetwork)
	g.awaitNode()
	g.sh("docker load -i busybox.tar")
	g.equal("a container of Docker", g.sh("docker run --rm busybox:1 wget -qO- http://"+outsideIP), guestIP)
}

// Docker 20.10 sets the policy of the chain FORWARD to DROP only if forwarding is off when it
// starts.
func networkWorksWithDockerStartedFirst(g guest) {
	defer g.sh(stopDocker)
	g.sh(`systemctl stop muster-agent
		muster agent cleanup --data-dir /var/lib/muster/agent
		sysctl net.ipv4.ip_forward=0
		systemctl start docker
		systemctl start muster-agent`)
	g.awaitNode()
	tryNetwork := g.startWebAndClient()
	g.mustWorkWithDocker(tryNetwork)
	g.sh("systemctl restart docker")
	g.eventually(tryNetwork)
	g.contains("the chain FORWARD", g.sh("iptables -S FORWARD"), "-P FORWARD DROP")
}

func networkWorksWithDockerStartedLater(g guest) {
	tryNetwork := g.startWebAndClient()
	defer g.sh(stopDocker)
	g.sh("systemctl start docker")
	g.mustWorkWithDocker(tryNetwork)
}

func networkWorksOrIsReportedWithUfw(g guest) {
	g.mustWorkOrReport("ufw",
		"ufw allow 22,7700:7706,30000:32767/tcp; ufw allow 7702,7706,7708/udp; ufw --force enable",
		"ufw --force reset; nft flush ruleset")
}

func networkWorksOrIsReportedWithFirewalld(g guest) {
	g.mustWorkOrReport("firewalld",
		"systemctl start firewalld; firewall-cmd --add-port={7700-7706/tcp,30000-32767/tcp,7702/udp,7706/udp,7708/udp}",
		"systemctl stop firewalld; rm -f /etc/firewalld/zones/*; nft flush ruleset")
}

// mustWorkOrReport enables a firewall on a node with pods. Either the network still works, or the
// node reports the problem and gets no more pods. The report must then have commands for this
// firewall that repair the network.
func (g guest) mustWorkOrReport(firewall, enable, disable string) {
	tryNetwork := g.startWebAndClient()
	g.eventually(tryNetwork)
	defer g.sh(disable)
	g.sh(enable)
	var problem string
	g.eventually(func() error {
		problem = g.muster("get", "node", "m1", "-o", `jsonpath={.status.conditions[?(@.type=="NetworkUnavailable")].message}`)
		if problem != "" {
			return nil
		}
		return tryNetwork()
	})
	if problem == "" {
		g.Log("the network works without help")
		g.awaitNode()
		return
	}
	g.Log("the node reports: ", problem)
	g.apply(pod{name: "late", script: "exec sleep infinity"}.manifest())
	g.awaitOutput("pod network is unavailable", "why", "late")
	g.awaitOutput(",NetworkUnavailable ", "get", "nodes")
	g.awaitOutput("NetworkNotReady", "get", "events", "--for", "node/m1")
	commands := regexp.MustCompile(`For ` + firewall + `, run "([^"]+)"`).FindStringSubmatch(problem)
	if commands == nil {
		g.Fatal("the report has no commands for", firewall)
	}
	g.sh(commands[1])
	g.eventually(tryNetwork)
	g.awaitNode()
	g.awaitReady("late", 0)
}

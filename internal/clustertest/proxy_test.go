package clustertest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
)

// networkState lists a host's nftables tables, and its links and routes beyond those that it boots with.
func (c *Cluster) networkState(host string) (found []string) {
	err := c.net.Do(host, func() error {
		tables, err := new(nftables.Conn).ListTables()
		for _, t := range tables {
			found = append(found, t.Name)
		}
		links, linkErr := netlink.LinkList()
		for _, l := range links {
			if strings.HasPrefix(l.Attrs().Name, "mu") {
				found = append(found, l.Attrs().Name)
			}
		}
		routes, routeErr := netlink.RouteList(nil, netlink.FAMILY_V4)
		for _, r := range routes {
			if r.Priority != 0 {
				found = append(found, r.Dst.String())
			}
		}
		return errors.Join(err, linkErr, routeErr)
	})
	if err != nil {
		found = append(found, err.Error())
	}
	return found
}

func (c *Cluster) dialFrom(host, address string) (conn net.Conn, err error) {
	err = c.net.Do(host, func() error {
		conn, err = net.DialTimeout("tcp4", address, 5*time.Second)
		return err
	})
	return conn, err
}

func getOver(conn net.Conn) error {
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: web\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

func TestOnHostsServicesOutliveAgentsAndRemovedNodesKeepNoRules(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 2, OnHosts(t, 2), WithLease(30*time.Second, 30*time.Second))
	c.Apply(`apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.10, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/hostname: node-1}
  containers: [{name: web, command: [` + sample(t) + `, web]}]
`)
	const address = "10.96.0.10:80"
	open := map[string]net.Conn{}
	for _, node := range []string{"node-1", "node-2"} {
		c.Eventually(30*time.Second, "the Service answers on "+node, func() bool {
			var err error
			open[node], err = c.dialFrom(node, address)
			return err == nil
		})
		defer open[node].Close()
	}
	works := func() bool {
		for node, old := range open {
			fresh, err := c.dialFrom(node, address)
			if err == nil {
				err = errors.Join(getOver(old), getOver(fresh), fresh.Close())
			}
			if err != nil {
				t.Fatalf("from %s: %v", node, err)
			}
		}
		return true
	}
	stop := func(node string, s syscall.Signal) {
		if err := c.Process(node).Signal(s); err != nil {
			t.Fatal(err)
		}
		c.Process(node).Wait(t, 20*time.Second)
	}
	for _, s := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		for node := range open {
			stop(node, s)
			works()
			c.StartAgent(node)
			c.Throughout(1500*time.Millisecond, "connections work after the restart", works)
			c.Eventually(30*time.Second, "all nodes are Ready", func() bool { return works() && len(c.ReadyNodes()) == 2 })
		}
	}

	c.Muster("delete", "node", "node-2", "--force")
	c.Eventually(30*time.Second, "the deleted node's agent cleans up", func() bool { return len(c.networkState("node-2")) == 0 })

	cleanup := []string{c.bin, "agent", "cleanup", "--data-dir", c.dataDir("node-1")}
	if out, err := c.net.Run("node-1", cleanup...); err == nil || len(c.networkState("node-1")) == 0 {
		t.Errorf("cleanup ran next to a running agent: %s", out)
	}
	stop("node-1", syscall.SIGKILL)
	if out, err := c.net.Run("node-1", cleanup...); err != nil || len(c.networkState("node-1")) > 0 {
		t.Errorf("cleanup: %v %s; left: %v", err, out, c.networkState("node-1"))
	}
}

package failover

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/test/bench/outage"
)

const (
	clientsPod  = "clients"
	clientsNode = "node-1"
	// The servers move together between two nodes, which lose power in turn. Only these nodes have
	// serversLabel.
	firstNode, secondNode = "node-2", "node-3"

	serversLabel = "servers"
	serverPort   = 8080

	// clientPause is the time between two requests, and so the resolution of an outage.
	clientPause    = 50 * time.Millisecond
	connectTimeout = time.Second

	connectionNew  = "new"
	connectionOpen = "open"
)

var clients = []Client{
	{ClassFast, connectionNew}, {ClassFast, connectionOpen},
	{ClassFenced, connectionNew}, {ClassFenced, connectionOpen},
}

func (c Client) name() string { return c.Class + " server, " + c.Connection + " connection" }

// serverName returns the name of a server's pod and of its Service.
func serverName(class string) string { return "server-" + class }

// RunServer is like RunWriter, and also answers HTTP requests with the epoch.
func RunServer(ctx context.Context, dir, uid, epoch string) error {
	server := &http.Server{
		Addr:    fmt.Sprint(":", serverPort),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, epoch) }),
	}
	g, running := errgroup.WithContext(ctx)
	g.Go(server.ListenAndServe)
	g.Go(func() error { return RunWriter(running, dir, uid, epoch) })
	<-running.Done()
	server.Close()
	if err := g.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// startServersAndClients starts one server of each failover class on firstNode, and their
// clients on clientsNode.
func (f *failover) startServersAndClients(ctx context.Context) error {
	if err := f.labelNode(ctx, firstNode, serversLabel); err != nil {
		return err
	}
	addresses := map[string]string{}
	for _, class := range []string{ClassFast, ClassFenced} {
		address, err := f.createServer(ctx, class)
		if err != nil {
			return err
		}
		addresses[class] = address
	}
	f.wantPods += len(addresses)
	if err := f.waitReady(ctx); err != nil {
		return err
	}
	if err := f.labelNode(ctx, secondNode, serversLabel); err != nil {
		return err
	}
	var all []outage.Client
	for _, c := range clients {
		all = append(all, outage.Client{
			Name: c.name(), Protocol: outage.HTTPGet, Address: addresses[c.Class],
			Pause: clientPause, ConnectTimeout: connectTimeout, NewConnections: c.Connection == connectionNew,
		})
	}
	f.seen = &outage.Log{Path: filepath.Join(f.journalDir(), clientsPod)}
	pod := f.podSpec()
	pod.NodeName = clientsNode
	pod.Containers[0].Command = append(slices.Clone(f.job.ClientsArgv), f.seen.Path, outage.Encode(all))
	return f.createPod(ctx, spec.Meta{Namespace: "default", Name: clientsPod}, pod)
}

// labelNode sets a label of a node to "true".
func (f *failover) labelNode(ctx context.Context, node, label string) error {
	labels := map[string]string{label: "true"}
	f.mu.Lock()
	maps.Copy(labels, f.nodes[node].GetMeta().GetLabels())
	f.mu.Unlock()
	request := &musterv1.UpdateNodeRequest{Node: &musterv1.Node{Meta: &musterv1.ObjectMeta{Name: node, Labels: labels}}}
	if _, err := musterv1.NewNodeServiceClient(f.conn).UpdateNode(ctx, request); err != nil {
		return fmt.Errorf("label %s: %w", node, err)
	}
	return nil
}

// createServer creates a pod and its Service, and returns the cluster IP with the port.
func (f *failover) createServer(ctx context.Context, class string) (string, error) {
	name := serverName(class)
	labels := map[string]string{"app": name}
	pod := f.podSpec()
	pod.NodeSelector = map[string]string{serversLabel: "true"}
	pod.Containers[0].Command = append(slices.Clone(f.job.ServerArgv), f.journalDir())
	meta := spec.Meta{Namespace: "default", Name: name, Labels: labels, Annotations: map[string]string{spec.AnnotationFailover: class}}
	if err := f.createPod(ctx, meta, pod); err != nil {
		return "", err
	}
	request := &musterv1.CreateServiceRequest{Service: wire.ServiceToProto(&spec.Service{
		Meta: spec.Meta{Namespace: "default", Name: name},
		Spec: spec.ServiceSpec{Selector: labels, Ports: []spec.ServicePort{{Port: serverPort}}},
	})}
	created, err := musterv1.NewServiceServiceClient(f.conn).CreateService(ctx, request)
	if err != nil {
		return "", fmt.Errorf("create a Service: %w", err)
	}
	return net.JoinHostPort(created.GetService().GetSpec().GetClusterIp(), strconv.Itoa(serverPort)), nil
}

// nodeOf returns the node of a pod whose name has the prefix, or "" if there is no such pod.
func (f *failover) nodeOf(prefix string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.pods {
		if strings.HasPrefix(p.name, prefix) {
			return p.node
		}
	}
	return ""
}

// waitForClients waits until each client gets a new answer.
func (f *failover) waitForClients(ctx context.Context) error {
	since := outage.Now()
	return f.waitForEachClient(ctx, "the clients work", func(h outage.History) bool { return h.LastAnswer(outage.Now()).At > since })
}

func (f *failover) waitForEachClient(ctx context.Context, what string, done func(outage.History) bool) error {
	return f.waitFor(ctx, moveTimeout, what, func() (string, error) {
		if err := f.seen.Read(); err != nil {
			return "", err
		}
		var pending []string
		for _, c := range clients {
			if !done(f.seen.Clients[c.name()]) {
				pending = append(pending, c.name())
			}
		}
		return strings.Join(pending, "; "), nil
	})
}

// measureOutages waits until each client has an answer from the replacement of its server. The
// fault's time is a value of outage.Now.
func (f *failover) measureOutages(ctx context.Context, fault time.Duration, moves []Move) ([]Outage, error) {
	err := f.waitForEachClient(ctx, "the clients reach the replacements", func(h outage.History) bool {
		_, found := h.Recovery(fault)
		return found
	})
	if err != nil {
		return nil, err
	}
	var outages []Outage
	for _, c := range clients {
		i := slices.IndexFunc(moves, func(m Move) bool { return m.Pod == serverName(c.Class) })
		if i < 0 {
			return nil, fmt.Errorf("%s was not on the lost node", serverName(c.Class))
		}
		answer, _ := f.seen.Clients[c.name()].Recovery(fault)
		ms := float64(answer.At-fault) / float64(time.Millisecond)
		outages = append(outages, Outage{Client: c, Duration: ms, AfterReady: ms - moves[i].Ready})
	}
	return outages, nil
}

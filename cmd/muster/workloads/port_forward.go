package workloads

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/reason"
)

const (
	// maxForwarded limits the concurrent connections of one port-forward command.
	maxForwarded = 100
	// maxForwardedPorts limits the ports of one port-forward command.
	maxForwardedPorts = 100
	// forwardChunk is the maximum number of data bytes per message.
	forwardChunk = 32 << 10
)

func forwardCommand(o *command.Options) *cobra.Command {
	addresses := []string{"localhost"}
	cmd := &cobra.Command{
		Use:   "port-forward POD|TYPE/NAME [LOCAL:]REMOTE…",
		Short: "Forward local ports to a pod",
		Long: "Forward TCP connections from local ports to a pod, through the coordinator and the pod's agent.\n\n" +
			"REMOTE is a port number or name. LOCAL defaults to REMOTE; an empty LOCAL or 0 picks a free port.\n" +
			"deployment/NAME, statefulset/NAME and service/NAME select one running pod, preferably a ready one.\n" +
			"For a Service, REMOTE is a port of the Service.\n\n" +
			fmt.Sprintf("The command runs until Ctrl-C, even if connections fail. It allows %d concurrent connections.", maxForwarded),
		Example: "  muster port-forward web 8080:80\n  muster port-forward deployment/site :http      # any free local port\n" +
			"  muster port-forward pod/web 8080 9090 --address 0.0.0.0",
		Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			target, err := command.ParsePodOrObject(args[0])
			if err != nil {
				return err
			}
			if k := target.Kind; k != kind.Pod && !k.IsWorkload() && k != kind.Service {
				return cli.Usagef("%s: want a pod, a workload or a service", args[0])
			}
			ports, err := parseForwards(args[1:])
			if err != nil {
				return err
			}
			hosts, err := parseAddresses(addresses)
			if err != nil {
				return err
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				return runForward(ctx, o, c, target, ports, hosts)
			})
		},
	}
	cmd.Flags().StringSliceVar(&addresses, "address", addresses, "local addresses to listen on: localhost or IP addresses")
	o.ObjectFlags(cmd, command.CompletePod(o))
	cmd.Flags().Lookup("timeout").Usage = "stop after this time; 0 runs until Ctrl-C"
	return cmd
}

// portPair is a parsed [LOCAL:]REMOTE argument.
type portPair struct {
	// local is the local port. 0 picks a free port.
	local int
	// same is true if the argument has no "LOCAL:" part. The local port then equals the remote
	// port.
	same bool
	// remote is the number or the name of the remote port.
	remote string
}

func parseForwards(words []string) ([]portPair, error) {
	if len(words) > maxForwardedPorts {
		return nil, cli.Usagef("%d ports, at most %d", len(words), maxForwardedPorts)
	}
	number := func(word, text string, lowest int) (int, error) {
		n, err := strconv.Atoi(text)
		if err != nil || n < lowest || n > 65535 {
			return 0, cli.Usagef("port %q: want [LOCAL:]REMOTE, such as 8080:80, each from 1 to 65535", word)
		}
		return n, nil
	}
	var ports []portPair
	for _, word := range words {
		local, remote, both := strings.Cut(word, ":")
		if !both {
			local, remote = word, word
		}
		p := portPair{remote: remote, same: !both}
		var err error
		if remote == "" || strings.Contains(remote, ":") {
			_, err = number(word, "", 1)
		} else if remote[0] >= '0' && remote[0] <= '9' {
			_, err = number(word, remote, 1)
		}
		if err == nil && both && local != "" {
			p.local, err = number(word, local, 0)
		}
		if err != nil {
			return nil, err
		}
		ports = append(ports, p)
	}
	return ports, nil
}

func parseAddresses(words []string) (hosts []string, err error) {
	for _, w := range words {
		switch {
		case w == "localhost":
			hosts = append(hosts, "127.0.0.1", "::1")
		case net.ParseIP(w) != nil:
			hosts = append(hosts, w)
		default:
			return nil, cli.Usagef("--address %q: want localhost or an IP address", w)
		}
	}
	if len(hosts) == 0 {
		return nil, cli.Usagef("--address: want localhost or an IP address")
	}
	slices.Sort(hosts)
	return slices.Compact(hosts), nil
}

// resolveForward returns a running pod for t, which names a pod, a workload or a Service. For a
// Service, it also translates the ports into target ports.
func resolveForward(
	ctx context.Context, o *command.Options, c *object.Client, t object.Name, ports []portPair,
) (*musterv1.Pod, []portPair, error) {
	i, err := c.Find(ctx, t.Kind, o.Namespace, t.Name)
	if err != nil {
		return nil, nil, err
	}
	if t.Kind.IsWorkload() {
		pods, err := object.WorkloadPods(ctx, c, i.Object)
		if err != nil {
			return nil, nil, err
		}
		pod, err := bestRunningPod(t, pods)
		return pod, ports, err
	}
	if service, ok := i.Object.(*musterv1.Service); ok {
		selector := service.GetSpec().GetSelector()
		if len(selector) == 0 {
			return nil, nil, fmt.Errorf("service/%s has no selector: specify a pod instead", t.Name)
		}
		if ports, err = targetPorts(service, ports); err != nil {
			return nil, nil, err
		}
		pods, _, err := object.ListPods(ctx, c, kind.Request{Namespace: o.Namespace, LabelSelector: strings.Join(display.Labels(selector), ",")})
		if err != nil {
			return nil, nil, err
		}
		pod, err := bestRunningPod(t, pods)
		return pod, ports, err
	}
	pod := i.Object.(*musterv1.Pod)
	return pod, ports, checkRunning(pod)
}

func bestRunningPod(t object.Name, pods []*musterv1.Pod) (*musterv1.Pod, error) {
	if pod := bestPod(pods, runningPod); pod != nil {
		return pod, nil
	}
	return nil, noRunningPod(t.Kind.Singular() + "/" + t.Name)
}

// targetPorts replaces each Service port with its target port.
func targetPorts(s *musterv1.Service, ports []portPair) ([]portPair, error) {
	var out []portPair
	for _, p := range ports {
		var have []string
		found, udp := false, false
		for _, port := range s.GetSpec().GetPorts() {
			number := strconv.Itoa(int(port.GetPort()))
			have = append(have, number)
			matchesName := port.GetName() != "" && port.GetName() == p.remote
			if number != p.remote && !matchesName {
				continue
			}
			if port.GetProtocol() == musterv1.Protocol_PROTOCOL_UDP {
				udp = true
				// Keep looking, because the Service may also have a TCP port with the same number.
				continue
			}
			found = true
			if p.same {
				p.local = int(port.GetPort())
				p.same = false
			}
			p.remote = fmt.Sprint(display.Port(port.GetTargetPort()))
			break
		}
		if !found && udp {
			return nil, fmt.Errorf("port %s of service/%s is UDP: only TCP is forwarded", p.remote, s.GetMeta().GetName())
		}
		if !found {
			return nil, fmt.Errorf("service/%s has no port %s: it has %s", s.GetMeta().GetName(), p.remote, display.OrNone(strings.Join(have, ", ")))
		}
		out = append(out, p)
	}
	return out, nil
}

func isReady(p *musterv1.Pod) bool {
	return slices.ContainsFunc(p.GetStatus().GetConditions(), func(c *musterv1.Condition) bool {
		return c.GetType() == "Ready" && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE
	})
}

// checkRunning returns an error unless the pod's phase is Running.
func checkRunning(p *musterv1.Pod) error {
	if phase := p.GetStatus().GetPhase(); phase != musterv1.PodPhase_POD_PHASE_RUNNING {
		name := p.GetMeta().GetName()
		return fmt.Errorf(`pod/%s is %s, not Running: "muster describe pod %s" shows why`, name, display.PodPhase(phase), name)
	}
	return nil
}

// remotePort resolves a port number or the name of a container port.
func remotePort(p *musterv1.Pod, remote string) (int, error) {
	if n, err := strconv.Atoi(remote); err == nil {
		return n, nil
	}
	var names []string
	for _, c := range slices.Concat(p.GetSpec().GetInitContainers(), p.GetSpec().GetContainers()) {
		for _, port := range c.GetPorts() {
			switch {
			case port.GetName() == remote && port.GetProtocol() == musterv1.Protocol_PROTOCOL_UDP:
				return 0, fmt.Errorf("port %q of pod/%s is UDP: only TCP is forwarded", remote, p.GetMeta().GetName())
			case port.GetName() == remote:
				return int(port.GetNumber()), nil
			case port.GetName() != "":
				names = append(names, port.GetName())
			}
		}
	}
	return 0, fmt.Errorf("pod/%s has no port named %q: it has %s; you can also use a number", p.GetMeta().GetName(), remote,
		display.OrNone(strings.Join(names, ", ")))
}

// runForward serves the local ports. It returns nil when ctx is canceled, and an error when it
// finds that the pod is gone.
func runForward(ctx context.Context, o *command.Options, c *object.Client, target object.Name, ports []portPair, hosts []string) error {
	pod, ports, err := resolveForward(ctx, o, c, target, ports)
	if err != nil {
		return err
	}
	f := &forwarder{
		env: o.Env, client: c, namespace: pod.GetMeta().GetNamespace(), pod: pod.GetMeta().GetName(), slots: make(chan struct{}, maxForwarded),
	}
	running, stop := context.WithCancelCause(ctx)
	defer f.wg.Wait()
	defer stop(nil)
	f.stop = stop
	for _, p := range ports {
		number, err := remotePort(pod, p.remote)
		if err != nil {
			return err
		}
		if p.same {
			p.local = number
		}
		listeners, err := listenOn(ctx, hosts, p.local)
		if err != nil {
			return err
		}
		for _, l := range listeners {
			fmt.Fprintf(o.Env.Stdout, "Forwarding from %s -> %d\n", l.Addr(), number)
			f.wg.Go(func() { f.accept(running, l, number) })
		}
	}
	<-running.Done()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(running)
}

// listenOn listens on the same port at each of the given addresses. Many machines have no IPv6, so
// it ignores a failure on ::1 if another address works.
func listenOn(ctx context.Context, hosts []string, port int) (all []net.Listener, err error) {
	var config net.ListenConfig
	for _, h := range hosts {
		l, err := config.Listen(ctx, "tcp", net.JoinHostPort(h, strconv.Itoa(port)))
		switch {
		case err == nil:
			all = append(all, l)
			port = l.Addr().(*net.TCPAddr).Port
		case h != "::1" || len(all) == 0:
			for _, l := range all {
				l.Close()
			}
			return nil, fmt.Errorf("cannot listen: %w", err)
		}
	}
	return all, nil
}

// forwarder forwards local connections to one pod.
type forwarder struct {
	env            cli.Env
	client         *object.Client
	namespace, pod string
	// slots is a semaphore that limits concurrent connections.
	slots chan struct{}
	stop  context.CancelCauseFunc
	wg    sync.WaitGroup
	// mu prevents the output lines of different connections from being mixed.
	mu sync.Mutex
}

func (f *forwarder) printf(to io.Writer, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fmt.Fprintf(to, format+"\n", args...)
}

func (f *forwarder) accept(ctx context.Context, l net.Listener, port int) {
	defer context.AfterFunc(ctx, func() { l.Close() })()
	defer l.Close()
	for {
		conn, err := l.Accept()
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			f.stop(fmt.Errorf("listen on %s: %w", l.Addr(), err))
			return
		}
		select {
		case f.slots <- struct{}{}:
		default:
			f.printf(f.env.Stderr, "connection from %s rejected: the limit of %d connections is reached", conn.RemoteAddr(), maxForwarded)
			conn.Close()
			continue
		}
		f.printf(f.env.Stdout, "Handling connection for %d", l.Addr().(*net.TCPAddr).Port)
		f.wg.Go(func() {
			defer func() { <-f.slots }()
			f.serve(ctx, conn.(*net.TCPConn), port)
		})
	}
}

// serve forwards one connection until both directions are closed, one fails, or ctx is canceled.
func (f *forwarder) serve(ctx context.Context, conn *net.TCPConn, port int) {
	from := conn.RemoteAddr()
	err := f.proxy(ctx, conn, port)
	if err == nil {
		conn.Close()
		return
	}
	// Make Close reset the connection, so that the local client sees the failure.
	_ = conn.SetLinger(0)
	conn.Close()
	if ctx.Err() != nil {
		return
	}
	if reason.Of(err) == reason.NotFound {
		f.stop(object.Ref{Kind: kind.Pod, Namespace: f.namespace, Name: f.pod}.WrapNotFound(err))
		return
	}
	f.printf(f.env.Stderr, "connection from %s to port %d of pod/%s: %s", from, port, f.pod, apicall.Explain(err))
}

func (f *forwarder) proxy(ctx context.Context, conn *net.TCPConn, port int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := f.client.Pods.PortForwardPod(ctx)
	if err != nil {
		return err
	}
	start := &musterv1.PortForwardStart{Namespace: f.namespace, Name: f.pod, Port: int32(port)}
	err = stream.Send(&musterv1.PortForwardPodRequest{Input: &musterv1.PortForwardPodRequest_Start{Start: start}})
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	// The first response confirms the connection. If the agent cannot connect to the pod, the error
	// arrives here.
	if _, err := stream.Recv(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	local := make(chan error, 1)
	f.wg.Go(func() {
		err := toPod(conn, stream)
		local <- err
		if err != nil {
			// The local client is gone, so end the stream to the pod too.
			cancel()
		}
	})
	if err := fromPod(stream, conn); err != nil {
		select {
		case broken := <-local:
			if broken != nil {
				// The stream has failed only because the local client has disconnected. That is not
				// an error.
				return nil
			}
		default:
		}
		return err
	}
	return nil
}

// toPod copies data from conn to the stream, and forwards EOF. It returns an error only if reading
// from conn fails.
func toPod(conn *net.TCPConn, stream musterv1.PodService_PortForwardPodClient) error {
	buf := make([]byte, forwardChunk)
	for {
		n, err := conn.Read(buf)
		if n > 0 && stream.Send(&musterv1.PortForwardPodRequest{Input: &musterv1.PortForwardPodRequest_Data{Data: buf[:n]}}) != nil {
			// The stream has failed. fromPod gets the same error and reports it.
			return nil
		}
		if errors.Is(err, io.EOF) {
			_ = stream.Send(&musterv1.PortForwardPodRequest{Input: &musterv1.PortForwardPodRequest_DataClosed{DataClosed: true}})
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// fromPod copies from the stream to conn and forwards EOF. It returns when the stream ends.
func fromPod(stream musterv1.PodService_PortForwardPodClient, conn *net.TCPConn) error {
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		switch m.GetOutput().(type) {
		case *musterv1.PortForwardPodResponse_Data:
			if _, err := conn.Write(m.GetData()); err != nil {
				// The local client has closed the connection. That is not an error.
				return nil
			}
		case *musterv1.PortForwardPodResponse_DataClosed:
			_ = conn.CloseWrite()
		}
	}
}

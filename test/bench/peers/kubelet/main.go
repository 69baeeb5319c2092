// Command kubelet runs the kubelet's real probe manager, status manager and metrics on fake pods,
// for "make bench NAME=peers". It is a separate module, so that muster does not depend on
// k8s.io/kubernetes.
//
// It reads a job from stdin as one line of JSON, and prints the number of pods when probing has
// started. It responds to each further line with the attempt counts by result, and exits when stdin
// is closed.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/tools/record"
	"k8s.io/component-base/metrics"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	_ "k8s.io/kubernetes/pkg/apis/core/install" // registers the Pod kind, which events need
	kubepod "k8s.io/kubernetes/pkg/kubelet/pod"
	"k8s.io/kubernetes/pkg/kubelet/prober"
	"k8s.io/kubernetes/pkg/kubelet/prober/results"
	"k8s.io/kubernetes/pkg/kubelet/status"
	kubeletutil "k8s.io/kubernetes/pkg/kubelet/util"
)

const maxTargets = 200_000

// job describes the probes. It mirrors peerJob in test/bench/peers.
type job struct {
	// Kind is http, https, tcp or grpc.
	Kind string
	// Targets is the number of pods. Each has one readiness probe.
	Targets int
	// Period is the probe period. The kubelet supports only whole seconds.
	Period time.Duration
	// The pods have consecutive addresses that start at Base, all with the same Port.
	Base netip.Addr
	Port int
}

func (j *job) check() error {
	switch {
	case !slices.Contains([]string{"http", "https", "tcp", "grpc"}, j.Kind):
		return fmt.Errorf("kind %q: want http, https, tcp or grpc", j.Kind)
	case j.Targets < 1 || j.Targets > maxTargets:
		return fmt.Errorf("targets %d: must be 1 to %d", j.Targets, maxTargets)
	case j.Period < time.Second || j.Period%time.Second != 0:
		return fmt.Errorf("period %v: must be whole seconds, at least 1s", j.Period)
	case j.Port < 1 || j.Port > 65535:
		return fmt.Errorf("port %d: must be 1 to 65535", j.Port)
	case !j.Base.Is4():
		return fmt.Errorf("base %v: must be an IPv4 address", j.Base)
	}
	return nil
}

func main() {
	if err := run(context.Background(), os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "kubelet:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lines := bufio.NewReader(in)
	line, err := lines.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("read the job: %w", err)
	}
	var j job
	dec := json.NewDecoder(strings.NewReader(string(line)))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&j); err != nil {
		return fmt.Errorf("read the job: %w", err)
	}
	if err := j.check(); err != nil {
		return err
	}
	count := probe(ctx, &j)
	enc := json.NewEncoder(out)
	if err := enc.Encode(map[string]int{"pods": j.Targets}); err != nil {
		return err
	}
	for {
		switch _, err := lines.ReadBytes('\n'); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
		counts, err := count()
		if err != nil {
			return err
		}
		if err := enc.Encode(counts); err != nil {
			return err
		}
	}
}

// probe starts the kubelet's probe manager and returns a function that counts attempts by result.
// The rest of the kubelet is omitted: statuses are not sent to an API server, and events are
// discarded.
func probe(ctx context.Context, j *job) (count func() (map[string]int64, error)) {
	registry := metrics.NewKubeRegistry()
	registry.MustRegister(prober.ProberResults, prober.ProberDuration) // unregistered metrics don't record values

	pods := kubepod.NewBasicPodManager()
	statuses := status.NewManager(nil, pods, running{}, kubeletutil.NewPodStartupLatencyTracker())
	logger := klog.FromContext(ctx)
	all := make([]*v1.Pod, j.Targets)
	for i, address := 0, j.Base; i < j.Targets; i, address = i+1, address.Next() {
		all[i] = pod(j, i)
		pods.AddPod(all[i])
		statuses.SetPodStatus(logger, all[i], podStatus(all[i], address))
	}
	recorder := record.NewBroadcaster(record.WithContext(ctx)).NewRecorder(legacyscheme.Scheme, v1.EventSource{Component: "kubelet"})
	liveness, readiness, startup := results.NewManager(), results.NewManager(), results.NewManager()
	go func() { // read the updates as the kubelet does; otherwise the probe workers would block
		for {
			select {
			case <-ctx.Done():
				return
			case u := <-readiness.Updates():
				statuses.SetContainerReadiness(logger, u.PodUID, u.ContainerID, u.Result == results.Success)
			case <-liveness.Updates():
			case <-startup.Updates():
			}
		}
	}()
	// Add the pods right after creating the manager. The manager spreads the start times of probes
	// only if they are added within one probe period of its creation.
	manager := prober.NewManager(statuses, liveness, readiness, startup, nil, recorder)
	for _, p := range all {
		manager.AddPod(ctx, p)
	}
	return func() (map[string]int64, error) { return attempts(registry) }
}

// running is a stub that the kubelet's status manager needs. It reports that every pod may have
// running containers.
type running struct{}

func (running) PodCouldHaveRunningContainers(*v1.Pod) bool { return true }

// pod returns the i-th pod, with the API server's defaults filled in.
func pod(j *job, i int) *v1.Pod {
	var handler v1.ProbeHandler
	switch port := intstr.FromInt(j.Port); j.Kind {
	case "tcp":
		handler.TCPSocket = &v1.TCPSocketAction{Port: port}
	case "grpc":
		handler.GRPC = &v1.GRPCAction{Port: port.IntVal, Service: new("")}
	default:
		handler.HTTPGet = &v1.HTTPGetAction{Path: fmt.Sprintf("/ready/%d", i), Port: port, Scheme: v1.URIScheme(strings.ToUpper(j.Kind))}
	}
	return &v1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: fmt.Sprintf("pod-%d", i), Namespace: "loadtest", UID: types.UID(fmt.Sprintf("%08x-6d75-4573-8465-000000000001", i)),
		},
		Spec: v1.PodSpec{
			RestartPolicy: v1.RestartPolicyAlways,
			Containers: []v1.Container{{
				Name: "main", Image: "main",
				ReadinessProbe: &v1.Probe{
					ProbeHandler: handler, TimeoutSeconds: 1, PeriodSeconds: int32(j.Period / time.Second), SuccessThreshold: 1, FailureThreshold: 3,
				},
			}},
		},
	}
}

func podStatus(p *v1.Pod, address netip.Addr) v1.PodStatus {
	started := true
	ip := address.String()
	return v1.PodStatus{
		Phase: v1.PodRunning, PodIP: ip, PodIPs: []v1.PodIP{{IP: ip}},
		Conditions: []v1.PodCondition{ // the kubelet's status manager updates ContainersReady and PodReady
			{Type: v1.PodScheduled, Status: v1.ConditionTrue}, {Type: v1.PodInitialized, Status: v1.ConditionTrue},
			{Type: v1.ContainersReady, Status: v1.ConditionFalse}, {Type: v1.PodReady, Status: v1.ConditionFalse},
		},
		ContainerStatuses: []v1.ContainerStatus{{
			Name: "main", Image: "main", ContainerID: "containerd://" + string(p.UID), Started: &started,
			State: v1.ContainerState{Running: &v1.ContainerStateRunning{StartedAt: metav1.Now()}},
		}},
	}
}

// attempts returns the number of attempts for each probe result. It reads these numbers from the
// probe manager's metrics.
func attempts(registry metrics.KubeRegistry) (map[string]int64, error) {
	families, err := registry.Gather()
	if err != nil {
		return nil, fmt.Errorf("read the metrics: %w", err)
	}
	counts := map[string]int64{"successful": 0, "failed": 0, "unknown": 0}
	for _, f := range families {
		if f.GetName() != "prober_probe_total" {
			continue
		}
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				if l.GetName() == "result" {
					counts[l.GetValue()] += int64(m.GetCounter().GetValue())
				}
			}
		}
	}
	return counts, nil
}

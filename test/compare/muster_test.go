package compare

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// muster is a coordinator and an agent.
type muster struct {
	*host
	api *client.Client
}

func startMuster(h *host, objects []object, agentFlags ...string) *muster {
	m := &muster{host: h}
	// The long lease keeps pods running on a busy machine.
	h.start("coordinator", m.command("coordinator", "--data-dir", nodeDir+"/coordinator", "--advertise", nodeIP, "--lease-ttl", "5m"))
	var token string
	h.await(func() (err error) {
		token, err = h.run(m.command("token", "create"))
		return err
	})
	if refused := m.create(objects); len(refused) > 0 {
		h.t.Fatal(refused)
	}
	h.start("agent", m.command(append([]string{
		"agent", "--data-dir", nodeDir + "/agent", "--node", nodeName, "--join", nodeIP + ":7700", "--token", strings.TrimSpace(token),
	}, agentFlags...)...))
	h.await(func() error {
		_, err := h.run(m.command("wait", "--for=condition=Ready", "node/"+nodeName))
		return err
	})
	var err error
	m.api, err = client.FromConfig(filepath.Join(h.dir, "coordinator/client.yaml"), "", grpc.WithContextDialer(h.dial))
	must(h.t, err)
	h.t.Cleanup(func() { m.api.Close() })
	return m
}

func (m *muster) command(args ...string) *exec.Cmd {
	cmd := exec.Command(os.Getenv("MUSTER_BIN"), args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "MUSTER_CONFIG=" + nodeDir + "/coordinator/client.yaml"}
	return cmd
}

func (m *muster) get(args ...string) (o object) {
	text, err := m.run(m.command(append([]string{"get", "-n", namespace, "-o", "json"}, args...)...))
	must(m.t, err)
	must(m.t, json.Unmarshal([]byte(text), &o))
	return o
}

func (m *muster) create(objects []object) map[string]string {
	cmd := m.command("apply", "-n", namespace, "-f", "-")
	cmd.Stdin = bytes.NewReader(toJSON(object{"apiVersion": "v1", "kind": "List", "items": objects}))
	out, err := m.run(cmd)
	refused := map[string]string{}
	for _, o := range objects {
		if name := at(o, "metadata", "name").(string); !strings.Contains(out, "/"+name+" created") {
			refused[name] = regexp.MustCompile("/" + name + ": .*").FindString(fmt.Sprint(err))
		}
	}
	return refused
}

// pods adds the scheduler's explanation to the condition of each unschedulable pod.
func (m *muster) pods() []any {
	pods := list(m.get("pods"), "items")
	for _, p := range pods {
		for _, c := range list(p, "status", "conditions") {
			if at(c, "reason") == "Unschedulable" {
				c.(object)["message"], _ = m.run(m.command("describe", "-n", namespace, "pod", at(p, "metadata", "name").(string)))
			}
		}
	}
	return pods
}

func (m *muster) log(pod, container string) string {
	var text []byte
	stream, err := m.api.Pods.ReadPodLogs(m.t.Context(), &musterv1.ReadPodLogsRequest{Namespace: namespace, Name: pod, Container: container})
	for err == nil {
		var part *musterv1.ReadPodLogsResponse
		part, err = stream.Recv()
		text = append(text, part.GetData()...)
	}
	if !errors.Is(err, io.EOF) {
		m.t.Errorf("log of %s/%s: %v", pod, container, err)
	}
	return string(text)
}

func (m *muster) remove(pod string) {
	_, err := m.api.Pods.DeletePod(m.t.Context(), &musterv1.DeletePodRequest{Namespace: namespace, Name: pod, Grace: durationpb.New(0)})
	must(m.t, err)
}

func (m *muster) allocatable() any { return at(m.get("node", nodeName), "status", "allocatable") }

package objects

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// leaderStub stands in for the leader. Each pod fits on the node n1, unless it has the node
// selector "nowhere". Evicted pods move to n2.
type leaderStub struct{ c *cluster }

func (l leaderStub) Frozen() string                              { return get(l.c, &l.c.frozen) }
func (leaderStub) Resume() bool                                  { return false }
func (leaderStub) DistanceWarning() string                       { return "" }
func (leaderStub) ColocationWarnings() []string                  { return nil }
func (leaderStub) ExplainMove(*fleet.Pod) string                 { return "" }
func (leaderStub) ExplainWait(*fleet.Pod) string                 { return "" }
func (leaderStub) ExplainNodes(*spec.Pod) []placement.Refusal    { return nil }
func (leaderStub) Forget(context.Context, spec.ObjectName) error { return nil }

func (leaderStub) Explain(p *spec.Pod) string {
	if p.Spec.NodeSelector["nowhere"] != "" {
		return "0/2 nodes fit: 2 without the labels of nodeSelector"
	}
	return ""
}

func (l leaderStub) DryRun(p *spec.Pod) (node, why string) {
	if why := l.Explain(p); why != "" {
		return "", why
	}
	return "n1", ""
}

func (l leaderStub) Move(_ context.Context, name spec.ObjectName, acceptRisk bool) error {
	switch p, ok := fleet.LookupPod(l.c.cache.View(), name); {
	case !ok:
		return fmt.Errorf("pod %s: %w", name, store.ErrNotFound)
	case p.Binding == nil:
		return fmt.Errorf("pod %s %w", name, leader.ErrNotBound)
	case p.Binding.Class == spec.Stay && !acceptRisk:
		return fmt.Errorf("pod %s: %w", name, leader.ErrSecondInstanceRisk)
	}
	return nil
}

func (l leaderStub) Evict(_ context.Context, p *fleet.Pod, _ store.Txn) error {
	l.c.write(store.Write{Key: store.StopKey(p.Key()), Value: &spec.Stop{Epoch: p.Epoch, Reason: "drain"}})
	moved := *p.Binding
	moved.Node = "n2"
	l.c.later(store.Write{Key: store.BindingKey(p.Key()), Value: &moved})
	return nil
}

// finishDeletion does the leader's part after a successful call. If the call has marked an object
// as deleted, it removes the object.
func (c *cluster) finishDeletion(req, resp any) {
	remove := func(family store.Family, m *musterv1.ObjectMeta) {
		if m.GetDeleteTime() != nil {
			c.later(store.Write{Key: store.Key{Family: family, Namespace: m.GetNamespace(), Name: m.GetName()}})
		}
	}
	switch req.(type) {
	case *musterv1.DeletePodRequest, *musterv1.EvictPodRequest:
		remove(store.Pods, resp.(interface{ GetPod() *musterv1.Pod }).GetPod().GetMeta())
	case *musterv1.DeleteDeploymentRequest:
		remove(store.Deployments, resp.(*musterv1.DeleteDeploymentResponse).GetDeployment().GetMeta())
	}
}

// later makes a write after the delay c.deleteAfter.
func (c *cluster) later(w store.Write) {
	if delay := get(c, &c.deleteAfter); delay >= 0 {
		c.wg.Go(func() {
			time.Sleep(delay)
			c.write(w)
		})
	}
}

// agentStub stands in for the agents. A node is connected if its stored verdict is Ready, and it is
// not an outpost.
type agentStub struct{ c *cluster }

func (a agentStub) Connected(name string) bool {
	n, _ := fleet.LookupNode(a.c.cache.View(), name)
	return n.Verdict() == spec.VerdictReady && !n.Outpost()
}

// Ask answers requests for the history of probes, and for logs. The log of the pod "web" is a line
// that describes the request. The logs of the pods "chunks…" arrive in parts that end within a
// line.
func (a agentStub) Ask(ctx context.Context, _ string, ask *agentv1.Ask, receive func(*agentv1.AnswerRequest) error) error {
	if ask.GetResults() != nil {
		history := &agentv1.ProbeResults{Results: get(a.c, &a.c.results)}
		return receive(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Results{Results: history}})
	}
	send := func(text string) error {
		return receive(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Data{Data: []byte(text)}})
	}
	r := ask.GetLogs()
	switch pod := strings.TrimPrefix(r.GetUid(), "uid-"); {
	case pod == "web":
		return send(fmt.Sprintf("container=%s previous=%v follow=%v tail=%d since=%v\n",
			r.GetContainer(), r.GetPrevious(), r.GetFollow(), r.GetTail(), r.GetSince().AsDuration()))
	case strings.HasPrefix(pod, "chunks"):
		for _, chunk := range []string{pod, " one\ntw", "o"} {
			if err := send(chunk); err != nil {
				return err
			}
		}
		if r.GetFollow() {
			<-ctx.Done()
		}
		return nil
	}
	return api.ErrNotRunning
}

// Exec simulates a pod with a server on port 80, which reads until EOF and then echoes the data.
// All other ports refuse connections.
func (agentStub) Exec(
	ctx context.Context, _ string, ask *agentv1.Ask, input <-chan *agentv1.InteractResponse, receive func(*agentv1.InteractRequest) error,
) error {
	if ask.GetForward().GetPort() != 80 {
		return fmt.Errorf("nothing listens there: %w", api.ErrCannotConnect)
	}
	if err := receive(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Connected{Connected: true}}); err != nil {
		return err
	}
	var text []byte
	for closed := false; !closed; {
		select {
		case m := <-input:
			text = append(text, m.GetStdin()...)
			closed = m.GetStdinClosed()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for part := range slices.Chunk(text, 32<<10) {
		if err := receive(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Stdout{Stdout: part}}); err != nil {
			return err
		}
	}
	return receive(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_StdoutClosed{StdoutClosed: true}})
}

// tokenStub stands in for the cluster's authority. It has a join token with the ID "id", and lists
// a named token too.
type tokenStub struct{}

func (tokenStub) Create(context.Context, musterv1.Role, time.Duration, int, map[string]string, bool) (string, error) {
	return "muster:v1:hash:id:secret", nil
}

func (tokenStub) List(context.Context) ([]*musterv1.Token, error) {
	return []*musterv1.Token{{
		Id: "id", Role: musterv1.Role_ROLE_NODE, UsesLeft: 1, ExpireTime: timestamppb.New(time.Now().Add(time.Hour)), CreateTime: minutesAgo(13),
		Ephemeral: true,
	}, {
		Id: "named", Name: "ada", Role: musterv1.Role_ROLE_VIEWER, ExpireTime: timestamppb.New(time.Now().Add(time.Hour)),
	}}, nil
}

func (tokenStub) Revoke(_ context.Context, id string) error {
	if id != "id" {
		return fmt.Errorf("token %s: %w", id, store.ErrNotFound)
	}
	return nil
}

func (tokenStub) Login(context.Context, string, string, []byte) (cert, ca []byte, err error) {
	return nil, nil, store.ErrNotFound
}

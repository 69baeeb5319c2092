package operator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"

	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// Start decides whether a coordinator of a StatefulSet creates a cluster or joins one.
//
// Only the first coordinator may create a cluster, and only if there is no sign of an earlier
// cluster. Two conditions must hold: the Secret has no join token, and each other coordinator has
// confirmed that its data directory is empty.
//
// A coordinator confirms that its data directory is empty by adding a key to the Secret. Keys from
// an earlier start may be out of date. So the first coordinator removes all these keys once, and
// then waits until the other coordinators have added their keys again.
type Start struct {
	// HasCluster reports whether the coordinator's data directory belongs to a cluster.
	HasCluster func() bool
	Secret     string
	// Address is HOST:PORT of this coordinator. All has the addresses of all coordinators, and must
	// have the same order on each of them.
	Address string
	All     []string

	// cleared is true once the first coordinator has removed the old keys from the Secret with
	// which the other coordinators confirmed that they have no cluster.
	cleared bool
}

// AwaitToken blocks until the coordinator may start. It returns a join token, or "" if the
// coordinator has a cluster or must create one.
// It also returns "" when ctx ends. A coordinator that has a cluster sends no request to
// Kubernetes.
func (s *Start) AwaitToken(ctx context.Context, api *kubeclient.Client, log *slog.Logger) string {
	var repeats telemetry.Repeats
	for {
		if s.HasCluster() {
			return ""
		}
		token, err := s.decide(ctx, api)
		if err == nil {
			return token
		}
		if repeats.Due(err.Error()) {
			log.Warn("the data directory is empty, and the coordinator waits", "why", err)
		}
		if !wake.Sleep(ctx, retryPause) {
			return ""
		}
	}
}

// decide makes one attempt for AwaitToken. It returns the join token, or "" if this coordinator
// must create the cluster. An error means that the coordinator must wait, and gives the reason.
func (s *Start) decide(ctx context.Context, api *kubeclient.Client) (token string, wait error) {
	err := editSecret(ctx, api, s.Secret, func(data secretData) (secretData, error) {
		token = string(data[tokenKey])
		changes := secretData{}
		switch own := emptyKey(s.Address); {
		case token != "":
		case s.Address != s.All[0]:
			wait = errors.New("the Secret has no token yet")
			if data[own] == nil {
				changes[own] = []byte("true")
			}
		default:
			for _, other := range s.All[1:] {
				confirmed := data[emptyKey(other)] != nil
				if confirmed && !s.cleared {
					changes[emptyKey(other)] = nil
				}
				if !confirmed || !s.cleared {
					wait = fmt.Errorf("the Secret has no token, but %s may have a cluster", other)
				}
			}
		}
		return changes, nil
	})
	if token != "" {
		s.cleared = false
	} else if err == nil {
		s.cleared = true
	}
	if token != "" && !slices.ContainsFunc(s.All, listens) {
		wait = fmt.Errorf("the Secret %s has the token of a cluster, but none of its coordinators runs: "+
			"if all claims are lost, restore them, or remove the token to create a new cluster", s.Secret)
	}
	if err != nil {
		return token, err
	}
	return token, wait
}

// emptyKey returns the key with which a coordinator confirms that it has no cluster.
func emptyKey(address string) string { return "empty." + strings.ReplaceAll(address, ":", "_") }

func listens(address string) bool {
	conn, err := net.DialTimeout("tcp", address, retryPause)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

package operator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/muster/kube"
	"github.com/musterhq/muster/coordinator"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// Start decides whether a coordinator of a StatefulSet creates a cluster or joins one.
//
// Only the first coordinator creates one, and only if nothing shows an earlier one: the Secret has no token, and each of the others has
// confirmed that its data directory is empty. A coordinator confirms that with a key in the Secret. The first one removes these keys
// when it starts, so that old ones don't count.
type Start struct {
	DataDir, Secret string
	// Address is HOST:PORT of this coordinator. All has those of all coordinators, in the same order on each.
	Address string
	All     []string

	// cleared is true once the old confirmations are removed.
	cleared bool
}

// AwaitToken blocks until the coordinator may start. It returns a join token, or "" if the coordinator has a cluster or must create one.
// It also returns "" when ctx ends. A coordinator that has a cluster sends no request to Kubernetes.
func (s *Start) AwaitToken(ctx context.Context, api *kube.Client, log *slog.Logger) string {
	var repeats telemetry.Repeats
	for !coordinator.HasCluster(s.DataDir) {
		token, err := s.decide(ctx, api)
		if err == nil {
			return token
		}
		if repeats.Due(err.Error()) {
			log.Warn("the data directory is empty, and the coordinator waits", "why", err)
		}
		if !wake.Sleep(ctx, retryPause) {
			break
		}
	}
	return ""
}

// decide returns the result of AwaitToken, or the reason to wait.
func (s *Start) decide(ctx context.Context, api *kube.Client) (token string, wait error) {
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
	s.cleared = token == "" && (s.cleared || err == nil)
	if token != "" && !slices.ContainsFunc(s.All, listens) {
		wait = fmt.Errorf("the Secret %s has the token of a cluster, but none of its coordinators runs: "+
			"if all claims are lost, restore them, or remove the token to create a new cluster", s.Secret)
	}
	return token, cmp.Or(err, wait)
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

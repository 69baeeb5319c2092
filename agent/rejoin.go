package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/identity"
)

// tokenFile is the file in the data directory in which an ephemeral node keeps its join token. Only
// the agent's user can read it.
const tokenFile = "join.token"

func (c *certificate) tokenPath() string { return filepath.Join(filepath.Dir(c.path), tokenFile) }

// ephemeral reports whether the node has joined with an ephemeral token.
func (c *certificate) ephemeral() bool { return c.creds.Load().Principal().Ephemeral }

// loadToken sets c.token to the token in the settings, or else to the kept one.
func (c *certificate) loadToken() error {
	c.token = c.cfg.Token
	if c.token != "" {
		return nil
	}
	kept, err := os.ReadFile(c.tokenPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the join token: %w", err)
	}
	c.token = strings.TrimSpace(string(kept))
	return nil
}

// keepToken saves the token if creds are those of an ephemeral node. Any other node keeps no token.
func (c *certificate) keepToken(creds *identity.Credentials) error {
	if !creds.Principal().Ephemeral {
		_ = os.Remove(c.tokenPath()) // the file exists only if the node was ephemeral before
		return nil
	}
	if c.cfg.Token == "" {
		return nil
	}
	return identity.WriteKeyFile(c.tokenPath(), []byte(c.cfg.Token+"\n"))
}

// leaveCluster removes the Service proxy rules and the pod network of a node whose certificate was
// revoked. It fails only if ctx ends.
//
// An ephemeral node joins again as a new node. Other machines may have its pods, its pod range and
// its name by now. So it first leaves the gossip, and stops its pods.
func (a *Agent) leaveCluster(ctx context.Context) error {
	if a.cert.ephemeral() {
		a.gossip.pause()
		if err := a.runner.RemoveAll(ctx); err != nil {
			return err
		}
	}
	a.services.leave()
	if a.closer != nil {
		a.closer.Leave()
	}
	if a.podNet != nil {
		a.podNet.Leave()
	}
	return nil
}

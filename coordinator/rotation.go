package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

// errNewKeys makes Run restart the coordinator gracefully after the cluster's CAs have changed. The
// restart is needed because the embedded etcd reads its CAs only at the start. The restart also
// ends all connections that the old CA has authenticated. See decision 67.
var errNewKeys = errors.New("the cluster has new keys")

// followRotation restarts this coordinator after a rotation of the CA has advanced by a step. The
// coordinators restart one at a time. Each waits until it is the first in pendingMembers, and until
// all others answer.
func (r *run) followRotation(ctx context.Context) error {
	for {
		if !wake.Sleep(ctx, time.Second) {
			return nil
		}
		view := r.cache.View()
		stored, err := r.authority.Stored(view)
		if err != nil {
			return err
		}
		if stored.Step() == r.authority.Step() {
			config := view.Only(store.Config)
			r.cache.WaitUntil(ctx, func(next *store.View) bool { return !next.SameIn(config, store.Config) })
			continue
		}
		if pending := pendingMembers(r.peers.Members(), stored); len(pending) > 0 && pending[0].ID == r.id && r.peers.AllAnswer(ctx) {
			if _, err := r.issueCertificate(stored); err != nil {
				r.log.Warn("cannot save a certificate of the new CA", "err", err)
				continue
			}
			r.log.Info("restarting to apply the rotation of the CA", "finished", !stored.Rotating())
			r.restart(errNewKeys)
			return nil
		}
	}
}

// pendingMembers returns the coordinators that must still restart to apply the current step of a CA
// rotation. The result is in the order of their restarts. pendingMembers overwrites the elements of
// the parameter members.
func pendingMembers(members []peers.Member, stored *trust.Authority) []peers.Member {
	all := slices.DeleteFunc(members, func(m peers.Member) bool { return m.Version == "" || m.RotationStep >= stored.Step() })
	if i := slices.IndexFunc(all, func(m peers.Member) bool { return m.ID == stored.RestartsLast() }); i >= 0 {
		return slices.Concat(all[:i], all[i+1:], all[i:i+1])
	}
	return all
}

// credentialService implements CredentialService for one term (one period in which this coordinator
// is the leader).
type credentialService struct {
	musterv1.UnsafeCredentialServiceServer
	// id identifies this coordinator in the stored list of coordinators.
	id        string
	cache     *store.Cache
	users     *trust.Users
	tokens    *trust.Authority
	peers     *peers.Peers
	followers *peers.Followers
	pages     *trust.PageCertificates
}

func (s credentialService) GetRotation(context.Context, *musterv1.GetRotationRequest) (*musterv1.GetRotationResponse, error) {
	return s.rotation()
}

// rotation returns the progress of the CA rotation that is under way. All fields are empty if there
// is none.
func (s credentialService) rotation() (*musterv1.GetRotationResponse, error) {
	view := s.cache.View()
	stored, err := s.tokens.Stored(view)
	if err != nil {
		return nil, err
	}
	resp := &musterv1.GetRotationResponse{Started: stored.Rotating()}
	for _, m := range pendingMembers(s.peers.Members(), stored) {
		resp.PendingCoordinators = append(resp.PendingCoordinators, m.Name)
	}
	if stored.Rotating() {
		for _, n := range fleet.Nodes(view) {
			if n.Info != nil && !stored.NodeHasCurrentCA(view, n.Name) {
				resp.PendingNodes = append(resp.PendingNodes, n.Name)
			}
		}
	}
	return resp, nil
}

func (s credentialService) StartRotation(ctx context.Context, _ *musterv1.StartRotationRequest) (*musterv1.StartRotationResponse, error) {
	progress, err := s.rotation()
	if err == nil && !progress.GetStarted() {
		err = s.advance(ctx, progress)
	}
	return &musterv1.StartRotationResponse{TokenIds: s.tokens.TokensToReplace()}, err
}

func (s credentialService) FinishRotation(ctx context.Context, req *musterv1.FinishRotationRequest) (
	*musterv1.FinishRotationResponse, error,
) {
	oldUsers := namesWhere(s.users.All(), s.hasOnlyOldCertificates)
	oldTokenUsers := namesWhere(s.users.APITokens(), s.hasOnlyOldTokens)
	caller := trust.Principal(ctx)
	progress, err := s.rotation()
	switch {
	case err != nil || !progress.GetStarted():
	case caller.Token != "" && !s.tokens.HasCurrentCA(caller):
		err = fmt.Errorf("%w: your token is older than the rotation, and would stop working: create a new one", trust.ErrRotationBlocked)
	case !s.tokens.HasCurrentCA(caller):
		err = fmt.Errorf("%w: your certificate is from the old CA, and would stop working: use a coordinator's client.yaml, "+
			`or get a new one with "muster config export --role admin DIR"`, trust.ErrRotationBlocked)
	case len(progress.GetPendingNodes()) > 0 && !req.GetForce():
		err = fmt.Errorf("%w: these nodes have no new certificate yet: %s: start their agents, or pass --force and give them new tokens later",
			trust.ErrRotationBlocked, excerpt.List(progress.GetPendingNodes()))
	case len(oldUsers) > 0 && !req.GetForce():
		err = fmt.Errorf("%w: these users have no new certificate yet: %s: export one for each, revoke them, or pass --force",
			trust.ErrRotationBlocked, excerpt.List(oldUsers))
	case len(oldTokenUsers) > 0 && !req.GetForce():
		err = fmt.Errorf(`%w: these users have no new API token yet: %s: run "muster token create --api" for each, revoke them, or pass --force`,
			trust.ErrRotationBlocked, excerpt.List(oldTokenUsers))
	default:
		err = s.advance(ctx, progress)
	}
	return &musterv1.FinishRotationResponse{}, err
}

// advance stores the next step of a CA rotation. Each coordinator must restart to apply the step.
// So advance fails if a coordinator is unreachable, has another version, or has not applied the
// previous step.
func (s credentialService) advance(ctx context.Context, progress *musterv1.GetRotationResponse) error {
	if pending := progress.GetPendingCoordinators(); len(pending) > 0 {
		return fmt.Errorf("%w: these coordinators have not applied its last step yet: %s", trust.ErrRotationBlocked, strings.Join(pending, ", "))
	}
	for _, c := range s.followers.List().GetCoordinators() {
		if !c.GetReachable() {
			return fmt.Errorf("%w: coordinator %s is unreachable: start it or delete it", trust.ErrRotationBlocked, c.GetName())
		}
		if c.GetVersion() != version.Version {
			return fmt.Errorf("%w: coordinator %s has another version than the leader: finish the upgrade", trust.ErrRotationBlocked, c.GetName())
		}
	}
	revision, err := s.tokens.Advance(ctx, s.id)
	if err != nil {
		return err
	}
	return s.cache.Wait(ctx, revision)
}

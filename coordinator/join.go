package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/trust"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/dnscache"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// clusterFile is the file in the data directory that stores a knownCluster as JSON. The file
	// does not exist if this coordinator has always been the only one.
	clusterFile = "cluster.json"
	// joinRetry is the pause between attempts to join.
	joinRetry = 250 * time.Millisecond

	tokenHint = `pass the output of "muster token create --role coordinator"`
)

// knownCluster is what a coordinator must know about the others before it can read the store.
type knownCluster struct {
	// Coordinators lists the API addresses of all coordinators. Address is the API address of this
	// one.
	Coordinators []string `json:"Coordinators"`
	Address      string   `json:"Address"`
	// Joined is true if the coordinator has joined with a token.
	Joined bool `json:"Joined"`
	// Etcd has the endpoints of the external etcd, if they come from the join and not from a flag.
	Etcd []string `json:"Etcd,omitempty"`
}

func (k *knownCluster) several() bool { return len(k.Coordinators) > 1 }

func (r *run) path(name string) string { return filepath.Join(r.dir.Path(), name) }

// loadCluster reads clusterFile and opens the DNS cache. If the API's port is configured as 0 and
// there are other coordinators, it selects the port of the previous start, because the others know
// that port.
func (r *run) loadCluster() error {
	data, err := os.ReadFile(r.path(clusterFile))
	if err == nil {
		err = json.Unmarshal(data, &r.known)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %w", r.path(clusterFile), err)
	}
	if withPort(r.cfg.Listen, ":0") == r.cfg.Listen && r.known.several() {
		r.cfg.Listen = withPort(r.cfg.Listen, r.known.Address)
	}
	r.names = dnscache.Open(r.path(dnscache.File), r.log)
	r.onExit(r.names.Close)
	r.names.Set(namesToKeep(r.cfg, r.known.Coordinators)...)
	return nil
}

// namesToKeep returns the addresses whose host names must work without DNS: those of all
// coordinators, and those in the flags.
func namesToKeep(cfg *Config, coordinators []string) []string {
	return slices.Concat([]string{cfg.Advertise}, coordinators, cfg.Join)
}

// saveCluster records the addresses of all coordinators.
func (r *run) saveCluster(addresses []string) error {
	alwaysAlone := len(addresses) < 2 && len(r.known.Coordinators) == 0
	if alwaysAlone || slices.Equal(addresses, r.known.Coordinators) {
		return nil
	}
	r.names.Set(namesToKeep(r.cfg, addresses)...)
	next := r.known
	next.Coordinators, next.Address = addresses, r.addresses.Listen
	data, _ := json.Marshal(next) // never fails
	if err := atomicfile.WriteDurable(r.path(clusterFile), append(data, '\n'), 0o600); err != nil {
		return err
	}
	r.known = next
	r.hasOthers.Store(next.several())
	return nil
}

// mustJoin reports whether this coordinator has to join a cluster before it opens the store. It
// fails if the data directory does not fit the flags.
func (r *run) mustJoin() (bool, error) {
	external := r.cfg.Etcd != nil || r.known.Etcd != nil
	hasStore := etcd.HasLog(r.etcdDir())
	switch join := len(r.cfg.Join) > 0; {
	case join && hasStore && !external && len(r.known.Coordinators) == 0:
		return false, &RepairError{errors.New("--join is set, but the data directory has a cluster of its own"),
			"use an empty --data-dir to join, or leave out --join and --token to run that cluster"}
	case join && external:
		return !r.known.Joined, nil
	case join:
		return !hasStore, nil
	case r.known.several() && !external && !hasStore:
		return false, &RepairError{errors.New("this coordinator is one of several, but has no store"), rejoinHint(r.cfg.Name)}
	}
	return false, nil
}

func rejoinHint(name string) string {
	return fmt.Sprintf(`run "muster delete coordinator %s", and join again with a new token and an empty data directory`, name)
}

// join asks the cluster to add this coordinator, and opens the store. It retries until it succeeds
// or the cluster refuses. The request is made with a key that is already on disk. After a crash,
// the cluster recognizes that key, so the retry does not count as another use of the token.
func (r *run) join(ctx context.Context) error {
	if r.cfg.Token == "" {
		return &RepairError{errors.New("--join needs --token at the first start"), tokenHint}
	}
	token, err := identity.ParseToken(r.cfg.Token)
	if err != nil {
		return &RepairError{fmt.Errorf("--token: %w", err), tokenHint}
	}
	csr, err := identity.Request(r.credentials.Key, r.cfg.Name)
	if err != nil {
		return err
	}
	req := &peerv1.JoinRequest{
		TokenId: token.ID, Secret: token.Secret, Csr: csr, Name: r.cfg.Name, Address: r.addresses.Listen, Directory: r.directory,
		ExternalEtcd: r.cfg.Etcd != nil, Replace: r.cfg.Replace, Capability: int32(spec.OwnCapability), FlawedUrls: r.cfg.flawedURLs(),
	}
	if !r.cfg.Replace {
		req.Settings = hashes(r.cfg.Settings.changed())
		// Its receivers are added to those of the cluster, so they may differ.
		maps.DeleteFunc(req.Settings, func(flag, _ string) bool { return isReceiverFlag(flag) })
	}
	var repeats telemetry.Repeats
	for try := 0; ; try++ {
		resp := &peerv1.JoinResponse{}
		err := locator.Join(ctx, r.cfg.Join[try%len(r.cfg.Join)], identity.JoinTLS(token), peerv1.PeerService_Join_FullMethodName, req, resp)
		r.reportNotJoined(ctx, err)
		if err != nil && ctx.Err() == nil && !locator.Retryable(err) {
			if strings.HasPrefix(reason.Of(err), "TOKEN_") {
				return &RepairError{errors.New("--token: " + status.Convert(err).Message()), tokenHint}
			}
			return &RepairError{errors.New("cannot join"), status.Convert(err).Message()}
		}
		if err == nil {
			if err := r.install(resp); err != nil {
				return err
			}
			// The embedded etcd fails to start if the list of members has changed since the
			// response. In that case, join again.
			if err = r.openStore(ctx, resp.GetCoordinators()); err == nil || r.cfg.Etcd != nil {
				return err
			}
			others := slices.DeleteFunc(slices.Clone(resp.GetCoordinators()), func(address string) bool { return address == req.GetAddress() })
			err = fmt.Errorf("this machine must reach the addresses that the coordinators advertise (%s): %w", strings.Join(others, ", "), err)
			r.reportNotJoined(ctx, err)
		}
		if text := status.Convert(err).Message(); try > 0 && ctx.Err() == nil && repeats.Due(text) {
			r.log.Warn("not joined yet", "err", text)
		}
		if !wake.Sleep(ctx, joinRetry) {
			return ctx.Err()
		}
	}
}

// reportNotJoined passes the cause of a failed attempt to systemd, where "muster join" reads it.
// err may be nil.
func (r *run) reportNotJoined(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		telemetry.NotifySystemdNotJoined(status.Convert(err).Message(), r.log)
	}
}

// install saves the certificate, the encryption key and the addresses from the response to a join.
// It also removes the files of an earlier, failed attempt to start the embedded etcd.
func (r *run) install(resp *peerv1.JoinResponse) error {
	credentials, err := identity.NewCredentials(r.credentials.Key, resp.GetCertificate(), resp.GetCa())
	if err != nil {
		return err
	}
	if err := r.setCredentials(credentials); err != nil {
		return err
	}
	if err := atomicfile.WriteDurable(r.secretKey.Path(), resp.GetSecretsKey(), 0o600); err != nil {
		return err
	}
	if !etcd.HasLog(r.etcdDir()) {
		if err := os.RemoveAll(r.etcdDir()); err != nil {
			return err
		}
	}
	r.secretKey, err = trust.FindSecretKey(r.dir.Path())
	if err != nil {
		return err
	}
	r.known = knownCluster{Joined: true, Etcd: resp.GetEtcdEndpoints()}
	return r.saveCluster(resp.GetCoordinators())
}

// admit runs on the leader, and handles the request of another coordinator to join the cluster. It
// implements peers.TermDeps.Admit.
func (t *term) admit(ctx context.Context, req *peerv1.JoinRequest, check func() error) (resp *peerv1.JoinResponse, err error) {
	resp = &peerv1.JoinResponse{}
	if resp.SecretsKey, err = os.ReadFile(t.secretKey.Path()); err != nil {
		return nil, err
	}
	fits := func() error {
		switch ours := t.cfg.Etcd; {
		case ours == nil && req.GetExternalEtcd():
			return fmt.Errorf("%w: the cluster's etcd is embedded: leave out --etcd-endpoints", peers.ErrRefused)
		case ours == nil || req.GetExternalEtcd():
		case ours.CA+ours.Cert+ours.User != "":
			return fmt.Errorf("%w: the cluster's etcd is external and needs credentials: pass the --etcd-* flags of the others", peers.ErrRefused)
		default:
			resp.EtcdEndpoints = ours.Endpoints
		}
		if !t.podNetwork.State().Admits(spec.Capability(req.GetCapability())) {
			return fmt.Errorf("%w: %s", peers.ErrRefused, netmode.Refusal)
		}
		if err := t.verifyKeepsChecks(spec.Capability(req.GetCapability())); err != nil {
			return err
		}
		if err := t.checkJoinSettings(req.GetSettings(), t.podNetwork.State().Record); err != nil {
			return err
		}
		stored, _ := t.readSettings() // checkJoinSettings has returned the error
		if err := refuseNewURLs(req.GetFlawedUrls(), stored.receivers.Entries); err != nil {
			return fmt.Errorf("%w: %w", peers.ErrRefused, err)
		}
		return check()
	}
	resp.Certificate, resp.Ca, err = t.tokens.JoinCoordinator(ctx, req.GetTokenId(), req.GetSecret(), req.GetName(), req.GetCsr(), fits)
	return resp, err
}

// verifyKeepsChecks refuses a joining coordinator that would lose a setting of a stored check.
func (t *term) verifyKeepsChecks(capability spec.Capability) error {
	for c := range store.AllOf[*check.Check](t.cache.View(), store.Checks) {
		if setting, isNew := c.NewestSetting(); isNew && capability < setting.Capability {
			return fmt.Errorf("%w: this version would ignore %s of the check %s: upgrade it first", peers.ErrRefused, setting.Path, c.Key())
		}
	}
	return nil
}

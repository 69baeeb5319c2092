// Package client connects Go programs to the gRPC API of a muster cluster.
//
// [FromConfig] and [FromPEM] return a [Client], which has a field for each service. [List] reads
// all pages of a list. [Watch] follows a set of objects across lost connections. Errors keep their
// gRPC status, and match a [Reason] with [errors.Is].
//
// The messages are in package [musterv1]. The file docs/reference/api.md in muster's repository
// describes the API.
package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
)

// minBackoff is the first delay before a connection or a watch is retried. The delay doubles with
// each retry, and maxBackoff is its limit.
const minBackoff, maxBackoff = 100 * time.Millisecond, 2 * time.Second

// Client is a connection to a cluster. It is safe for concurrent use. Call Close to release it.
type Client struct {
	*grpc.ClientConn
	// connection chooses the coordinator.
	connection *clientconfig.Connection

	Alerts                 musterv1.AlertServiceClient
	Checks                 musterv1.CheckServiceClient
	Cluster                musterv1.ClusterServiceClient
	ConfigMaps             musterv1.ConfigMapServiceClient
	Coordinators           musterv1.CoordinatorServiceClient
	Credentials            musterv1.CredentialServiceClient
	Deployments            musterv1.DeploymentServiceClient
	Endpoints              musterv1.EndpointsServiceClient
	Events                 musterv1.EventServiceClient
	Images                 musterv1.ImageServiceClient
	Nodes                  musterv1.NodeServiceClient
	Notices                musterv1.NoticeServiceClient
	PersistentVolumeClaims musterv1.PersistentVolumeClaimServiceClient
	Placement              musterv1.PlacementServiceClient
	PodDisruptionBudgets   musterv1.PodDisruptionBudgetServiceClient
	Pods                   musterv1.PodServiceClient
	Probes                 musterv1.ProbeServiceClient
	Secrets                musterv1.SecretServiceClient
	ServiceAccounts        musterv1.ServiceAccountServiceClient
	Services               musterv1.ServiceServiceClient
	Silences               musterv1.SilenceServiceClient
	StatefulSets           musterv1.StatefulSetServiceClient
	DaemonSets             musterv1.DaemonSetServiceClient
	Jobs                   musterv1.JobServiceClient
	CronJobs               musterv1.CronJobServiceClient
	Usage                  musterv1.UsageServiceClient
}

// Config is the address of a coordinator and the credentials for it.
type Config struct {
	// Server is HOST:PORT of the coordinator's API. The host does not have to be in the
	// coordinator's certificate.
	Server string
	// Coordinators has the addresses of further coordinators to try. It is optional, because the
	// client learns all addresses from the first coordinator that answers.
	Coordinators []string
	// Learned is called with the addresses of all coordinators whenever they change, so that a
	// program can save them. It may be nil.
	Learned func(coordinators []string)
	// CA is the PEM-encoded certificate of the cluster's CA.
	CA []byte
	// Certificate and Key are the client's PEM-encoded certificate and private key. Both are empty
	// if the client uses tokens.
	Certificate, Key []byte
	// Token is a named API token, as "muster token create --api" prints it. All calls carry it,
	// unless [WithToken] gives another one.
	// A client with neither a certificate nor a Token can't ask for the leader. It then leaves a
	// coordinator only when its connection fails, and knows only the addresses above.
	Token string
	// File is the path of the client config that has these credentials, and Context is the name of
	// their context in that file.
	// Both are optional. If the cluster refuses the credentials, the client reads them again from
	// the file. The program can therefore use a renewed certificate without a restart. A client
	// without a certificate ignores the file.
	File, Context string
}

// FromConfig is like [New], but reads a context of a client config, such as the client.yaml in a
// coordinator's data directory.
// Empty arguments select the same cluster as the muster command:
//   - path defaults to $MUSTER_CONFIG, and then to ~/.config/muster/config.yaml.
//   - context defaults to $MUSTER_CONTEXT, and then to the file's current context.
//
// The context's namespace is not applied to requests. If the cluster's coordinators change, the
// client updates them in the file.
func FromConfig(path, context string, opts ...grpc.DialOption) (*Client, error) {
	path = cmp.Or(path, os.Getenv(clientconfig.PathEnv), clientconfig.DefaultPath(os.Getenv("HOME")))
	if path == "" {
		return nil, errors.New("no client config: pass a path, or set MUSTER_CONFIG or HOME")
	}
	conf, err := clientconfig.Load(path)
	if err != nil {
		return nil, fmt.Errorf("load the client config: %w", err)
	}
	target, err := conf.Context(cmp.Or(context, os.Getenv(clientconfig.ContextEnv)))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	target.File, target.Learned = path, clientconfig.SaveCoordinators(path, target.Name)
	c, err := dial(target, opts)
	if err != nil {
		return nil, fmt.Errorf("%s: context %q: %w", path, target.Name, err)
	}
	return c, nil
}

// FromPEM is like [New], but reads ca.pem, cert.pem and key.pem in dir. "muster config export DIR"
// writes these files.
func FromPEM(server, dir string, opts ...grpc.DialOption) (*Client, error) {
	ca, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	if err != nil {
		return nil, err
	}
	cert, err := os.ReadFile(filepath.Join(dir, "cert.pem"))
	if err != nil {
		return nil, err
	}
	key, err := os.ReadFile(filepath.Join(dir, "key.pem"))
	if err != nil {
		return nil, err
	}
	return New(Config{Server: server, CA: ca, Certificate: cert, Key: key}, opts...)
}

// New returns a client. It checks the format of the credentials, but only the first call connects
// to the server.
//
// If its coordinator dies, stops responding or loses the quorum, the client moves to another one
// within about 2 s. Running streams then fail with the code Unavailable, and running writes fail
// with [ErrOutcomeUnknown]. The client repeats a Get or List up to three times. It does the same
// for any unary call that fails with [ErrNotLeader].
//
// While no coordinator is reachable, calls fail with Unavailable, and the client reconnects about
// every 2 s. With one coordinator, a running call fails if the server is silent for 25 s.
//
// A response may have up to 64 MiB. The options override these settings.
func New(cfg Config, opts ...grpc.DialOption) (*Client, error) {
	if cfg.Server == "" {
		return nil, errors.New("server: required")
	}
	return dial(clientconfig.Context{
		Server: cfg.Server, Coordinators: cfg.Coordinators, Learned: cfg.Learned, File: cfg.File, Name: cfg.Context,
		CA: string(cfg.CA), Certificate: string(cfg.Certificate), Key: string(cfg.Key),
		NoCertificate: len(cfg.Certificate) == 0 && len(cfg.Key) == 0, Token: strings.TrimSpace(cfg.Token),
	}, opts)
}

func dial(target clientconfig.Context, opts []grpc.DialOption) (*Client, error) {
	connection, err := target.Open(append([]grpc.DialOption{
		grpc.WithChainUnaryInterceptor(refuseLostSettings, unaryErrors), grpc.WithChainStreamInterceptor(streamErrors),
		// By default, gRPC waits up to 120 s between attempts to connect, and fails all calls
		// during that time.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: minBackoff, Multiplier: 2, Jitter: 0.2, MaxDelay: maxBackoff},
			MinConnectTimeout: 20 * time.Second,
		}),
	}, opts...)...)
	if err != nil {
		return nil, err
	}
	return newClient(connection.Conn, connection), nil
}

func newClient(conn *grpc.ClientConn, connection *clientconfig.Connection) *Client {
	return &Client{
		ClientConn:             conn,
		connection:             connection,
		Alerts:                 musterv1.NewAlertServiceClient(conn),
		Checks:                 musterv1.NewCheckServiceClient(conn),
		Cluster:                musterv1.NewClusterServiceClient(conn),
		ConfigMaps:             musterv1.NewConfigMapServiceClient(conn),
		Coordinators:           musterv1.NewCoordinatorServiceClient(conn),
		Credentials:            musterv1.NewCredentialServiceClient(conn),
		Deployments:            musterv1.NewDeploymentServiceClient(conn),
		Endpoints:              musterv1.NewEndpointsServiceClient(conn),
		Events:                 musterv1.NewEventServiceClient(conn),
		Images:                 musterv1.NewImageServiceClient(conn),
		Nodes:                  musterv1.NewNodeServiceClient(conn),
		Notices:                musterv1.NewNoticeServiceClient(conn),
		PersistentVolumeClaims: musterv1.NewPersistentVolumeClaimServiceClient(conn),
		Placement:              musterv1.NewPlacementServiceClient(conn),
		PodDisruptionBudgets:   musterv1.NewPodDisruptionBudgetServiceClient(conn),
		Pods:                   musterv1.NewPodServiceClient(conn),
		Probes:                 musterv1.NewProbeServiceClient(conn),
		Secrets:                musterv1.NewSecretServiceClient(conn),
		ServiceAccounts:        musterv1.NewServiceAccountServiceClient(conn),
		Services:               musterv1.NewServiceServiceClient(conn),
		Silences:               musterv1.NewSilenceServiceClient(conn),
		StatefulSets:           musterv1.NewStatefulSetServiceClient(conn),
		DaemonSets:             musterv1.NewDaemonSetServiceClient(conn),
		Jobs:                   musterv1.NewJobServiceClient(conn),
		CronJobs:               musterv1.NewCronJobServiceClient(conn),
		Usage:                  musterv1.NewUsageServiceClient(conn),
	}
}

// Now returns the time on the coordinator's clock. Base the times that you send on it, such as the
// end of a notice, because the local clock may differ. Each call makes one request, which needs no
// leader and no role.
func (c *Client) Now(ctx context.Context) (time.Time, error) {
	r, err := c.Coordinators.GetTime(ctx, &musterv1.GetTimeRequest{})
	if err != nil {
		return time.Time{}, err
	}
	return r.GetTime().AsTime().Local(), nil
}

package client

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
)

// callTimeout limits each unary call, regardless of --timeout.
const callTimeout = 30 * time.Second

// options are the environment and the flag values that most commands share.
type options struct {
	env cli.Env

	config    cli.ConfigFlags
	namespace string
	// namespaceGiven is true if the user passed -n. connect sets it when it fills in the default namespace.
	namespaceGiven bool
	allNamespaces  bool
	selector       string
	output         string
	timeout        time.Duration
}

// connectFlags adds --config, --context and --timeout.
func (o *options) connectFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.config.File, "config", "", "client config file (default: $MUSTER_CONFIG or ~/.config/muster/config.yaml)")
	cmd.Flags().StringVar(&o.config.Context, "context", "", "context to use (default: $MUSTER_CONTEXT or the file's current context)")
	cmd.Flags().DurationVar(&o.timeout, "timeout", 0, "maximum duration of the command; 0 limits only individual requests")
}

func (o *options) namespaceFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.namespace, "namespace", "n", "", `namespace to use (default: the context's namespace or "default")`)
}

func (o *options) allNamespacesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "include objects in all namespaces")
}

func (o *options) selectorFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.selector, "selector", "l", "", "comma-separated label selector: k=v, k!=v, k in (a,b), k notin (a,b), k, !k")
}

// outputFlag adds -o, and rejects other formats than the given ones before the command runs.
func (o *options) outputFlag(cmd *cobra.Command, formats ...string) {
	cmd.Flags().StringVarP(&o.output, "output", "o", "", "output format: "+strings.Join(formats, "|"))
	check := cmd.PreRunE
	cmd.PreRunE = func(c *cobra.Command, args []string) error {
		name, _, _ := strings.Cut(o.output, "=")
		for _, f := range append(formats, "") {
			if known, _, _ := strings.Cut(f, "="); known == name {
				if check != nil {
					return check(c, args)
				}
				return nil
			}
		}
		return cli.Usagef("-o %s: unknown format; want one of %s", o.output, strings.Join(formats, ", "))
	}
}

// client is a connection to a coordinator's API.
type client struct {
	conn        *grpc.ClientConn
	target      clientconfig.Context
	pods        musterv1.PodServiceClient
	nodes       musterv1.NodeServiceClient
	images      musterv1.ImageServiceClient
	deployments musterv1.DeploymentServiceClient
	services    musterv1.ServiceServiceClient
	endpoints   musterv1.EndpointsServiceClient
	placement   musterv1.PlacementServiceClient
	probes      musterv1.ProbeServiceClient
	usages      musterv1.UsageServiceClient
	cluster     musterv1.ClusterServiceClient
}

func (c *client) Close() { _ = c.conn.Close() }

// connect returns a client for the selected context and sets the default namespace. It does not send a request.
func (o *options) connect() (*client, error) {
	target, err := o.config.Target(o.env)
	if err != nil {
		return nil, err
	}
	if o.namespaceGiven = o.namespace != ""; !o.namespaceGiven {
		o.namespace = target.Namespace
	}
	if o.namespace == "" {
		o.namespace = "default"
	}
	conn, err := target.Dial(grpc.WithChainUnaryInterceptor(unaryInterceptor(target)), grpc.WithChainStreamInterceptor(streamInterceptor(target)))
	if err != nil {
		return nil, err
	}
	return &client{
		conn: conn, target: target,
		pods:        musterv1.NewPodServiceClient(conn),
		nodes:       musterv1.NewNodeServiceClient(conn),
		images:      musterv1.NewImageServiceClient(conn),
		deployments: musterv1.NewDeploymentServiceClient(conn),
		services:    musterv1.NewServiceServiceClient(conn),
		endpoints:   musterv1.NewEndpointsServiceClient(conn),
		placement:   musterv1.NewPlacementServiceClient(conn),
		probes:      musterv1.NewProbeServiceClient(conn),
		usages:      musterv1.NewUsageServiceClient(conn),
		cluster:     musterv1.NewClusterServiceClient(conn),
	}, nil
}

// withClient calls f with a client and a context that expires after --timeout. It closes the client afterwards.
func (o *options) withClient(ctx context.Context, f func(context.Context, *client) error) error {
	if o.timeout < 0 {
		return cli.Usagef("--timeout %v: must not be negative", o.timeout)
	}
	c, err := o.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	if o.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.timeout)
		defer cancel()
	}
	return f(ctx, c)
}

func unaryInterceptor(target clientconfig.Context) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if method != musterv1.ImageService_PullImage_FullMethodName { // pulls can take long, and the agent cancels stalled ones
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, callTimeout)
			defer cancel()
		}
		if err := invoke(ctx, method, req, reply, cc, opts...); err != nil {
			return &cli.ServerError{Target: target, Err: err}
		}
		return nil
	}
}

func streamInterceptor(target clientconfig.Context) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, desc, cc, method, opts...)
		if err != nil {
			return nil, &cli.ServerError{Target: target, Err: err}
		}
		return &namedStream{s, target}, nil
	}
}

type namedStream struct {
	grpc.ClientStream
	target clientconfig.Context
}

// RecvMsg adds the server's address to gRPC errors.
func (s *namedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if _, ok := status.FromError(err); err == nil || !ok {
		return err
	}
	return &cli.ServerError{Target: s.target, Err: err}
}

// isCode reports whether err is a gRPC error with the given code.
func isCode(err error, code codes.Code) bool {
	s, ok := status.FromError(err)
	return ok && err != nil && s.Code() == code
}

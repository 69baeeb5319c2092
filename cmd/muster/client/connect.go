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

// callLimit bounds one unary call, whatever --timeout says.
const callLimit = 30 * time.Second

// options are the flags that most commands share.
type options struct {
	world World

	config    cli.ConfigFlags
	namespace string
	// namespaceGiven is whether -n was, once connected.
	namespaceGiven bool
	allNamespaces  bool
	selector       string
	output         string
	timeout        time.Duration
}

// connectFlags adds the flags that say which cluster is meant.
func (o *options) connectFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.config.File, "config", "", "client config file (default: $MUSTER_CONFIG, else ~/.config/muster/config.yaml)")
	cmd.Flags().StringVar(&o.config.Context, "context", "", "context of the config file (default: $MUSTER_CONTEXT, else the file's current one)")
	cmd.Flags().DurationVar(&o.timeout, "timeout", 0, "give up after this time; 0: no limit beyond that of a single call")
}

func (o *options) namespaceFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.namespace, "namespace", "n", "", "namespace (default: the context's, else default)")
}

func (o *options) allNamespacesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "every namespace")
}

func (o *options) selectorFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.selector, "selector", "l", "", "label selector: k=v, k!=v, k in (a,b), k notin (a,b), k, !k; a comma between")
}

// outputFlag adds -o with the formats a command knows.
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
		return usagef("-o %s: unknown format; there is %s", o.output, strings.Join(formats, ", "))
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

func (c *client) Close() { _ = c.conn.Close() } // nothing to do about a connection that does not close

// connect prepares a client; nothing is sent yet.
func (o *options) connect() (*client, error) {
	target, err := o.target()
	if err != nil {
		return nil, err
	}
	if o.namespaceGiven = o.namespace != ""; !o.namespaceGiven {
		o.namespace = target.Namespace
	}
	if o.namespace == "" {
		o.namespace = "default"
	}
	conn, err := target.Dial(grpc.WithChainUnaryInterceptor(bounded(target)), grpc.WithChainStreamInterceptor(streams(target)))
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

// with connects, runs f under --timeout and disconnects.
func (o *options) with(ctx context.Context, f func(context.Context, *client) error) error {
	if o.timeout < 0 {
		return usagef("--timeout %v: must not be negative", o.timeout)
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

func bounded(target clientconfig.Context) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if method != musterv1.ImageService_PullImage_FullMethodName { // a pull may take long; the agent ends one that stalls
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, callLimit)
			defer cancel()
		}
		if err := invoke(ctx, method, req, reply, cc, opts...); err != nil {
			return &cli.ServerError{Target: target, Err: err}
		}
		return nil
	}
}

func streams(target clientconfig.Context) grpc.StreamClientInterceptor {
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

// RecvMsg tells with an error where it came from.
func (s *namedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if _, ok := status.FromError(err); err == nil || !ok {
		return err
	}
	return &cli.ServerError{Target: s.target, Err: err}
}

// isCode tells whether err is a status of that code.
func isCode(err error, code codes.Code) bool {
	s, ok := status.FromError(err)
	return ok && err != nil && s.Code() == code
}

package admin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
)

const (
	// maxConcurrentNodes limits the number of nodes on which an image command runs at the same
	// time. The limit protects the registry and the coordinator's network from overload.
	maxConcurrentNodes = 16
	// archivePartBytes is the maximum data size of one ImportImages message.
	archivePartBytes = 32 << 10
)

func imageCommand(o *command.Options) *cobra.Command {
	cmd := cli.Parent("image", "Manage the images stored on nodes",
		imageSubcommand(o, (*imageRun).list, &cobra.Command{
			Use: "list", Aliases: []string{"ls"}, Short: "List stored images", Args: cobra.NoArgs,
			Long:    "List stored images. SIZE is the disk space of the unpacked layers, including those shared with other images.",
			Example: "  muster image list\n  muster image list --node node-1 -o json",
		}),
		imageSubcommand(o, (*imageRun).pull, &cobra.Command{
			Use: "pull IMAGE…", Short: "Pull images from their registries", Args: cobra.MinimumNArgs(1),
			Long:    "Pull images from their registries, with each node's own credentials (--registry-auth). This needs the editor role.",
			Example: "  muster image pull nginx:1.27\n  muster image pull registry.example.com/team/app:2 --node node-1",
		}),
		imageSubcommand(o, (*imageRun).importArchive, &cobra.Command{
			Use: "import FILE|-", Aliases: []string{"load"}, Short: "Send an image archive to nodes", Args: cobra.ExactArgs(1),
			Long: "Send a tar archive from \"docker save\" or in the OCI layout to nodes. It may be compressed with gzip or zstd.\n" +
				"For several nodes, piped input is first copied to a file in $TMPDIR. This needs the admin role.\n" +
				"A pod uses an imported image with the tag \"latest\" only if its imagePullPolicy is IfNotPresent or Never.",
			Example: "  muster image import app.tar\n  docker save app:2 | muster image import - --node node-1",
		}),
		imageSubcommand(o, (*imageRun).remove, &cobra.Command{
			Use: "remove IMAGE…", Aliases: []string{"rm"}, Short: "Remove stored images", Args: cobra.MinimumNArgs(1),
			Long: "Remove a tag. Removing an image's last tag, its digest or its ID removes the whole image.\n" +
				"The command fails if a pod uses the image, or if no node has it. This needs the admin role.",
			Example: "  muster image remove nginx:1.27\n  muster image remove nginx:1.27 --node node-1",
		}),
	)
	cmd.Aliases = []string{"images"}
	return cmd
}

// imageRun is the state of a running subcommand of "muster image".
type imageRun struct {
	env     cli.Env
	images  musterv1.ImageServiceClient
	printer *output.Printer
	nodes   []string
	// results collects the images that the nodes return. For output formats other than a table,
	// they are printed together at the end.
	results []nodeImage
	failed  bool
}

type nodeImage struct {
	node string
	*musterv1.Image
}

// names returns the image's tags. If the image has no tags, it returns the digests. If it has no
// digests either, it returns the ID.
func (i nodeImage) names() []string {
	switch {
	case len(i.GetTags()) > 0:
		return i.GetTags()
	case len(i.GetDigests()) > 0:
		return i.GetDigests()
	}
	return []string{i.GetId()}
}

func (i nodeImage) value() any {
	return map[string]any{
		"node": i.node, "id": i.GetId(), "tags": append([]string{}, i.GetTags()...), "digests": append([]string{}, i.GetDigests()...),
		"size_bytes": i.GetSizeBytes(), "last_used": display.Timestamp(i.GetLastUseTime()), "in_use": i.GetInUse(),
	}
}

func imageSubcommand(o *command.Options, run func(*imageRun, context.Context, []string) error, cmd *cobra.Command) *cobra.Command {
	var nodes []string
	cmd.Flags().StringSliceVar(&nodes, "node", nil, "node to act on; may be repeated (default: all Ready nodes that run images)")
	o.ConnectFlags(cmd)
	if cmd.Name() != "remove" {
		o.OutputFlag(cmd, "table", "wide", "json", "yaml", "name", "jsonpath=…")
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		// Refuse an empty --node, because an empty list of nodes selects all nodes. Otherwise, a
		// script that passes --node "$NODE" with an unset variable would act on all nodes by
		// mistake.
		if cmd.Flags().Changed("node") && len(nodes) == 0 {
			return cli.Usagef("--node: must not be empty")
		}
		p, err := output.NewPrinter(o.Env, o.Output)
		if err != nil {
			return err
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
			r := &imageRun{env: o.Env, images: c.Images, printer: p, nodes: nodes}
			if len(nodes) == 0 {
				if err := r.findNodes(ctx, c); err != nil {
					return err
				}
			}
			if err := run(r, ctx, args); err != nil {
				return err
			}
			return r.finish()
		})
	}
	return cmd
}

// findNodes sets r.nodes to the nodes that support container images and are Ready or Partitioned. A
// Partitioned node still reaches the coordinator, although the other nodes can't reach it.
func (r *imageRun) findNodes(ctx context.Context, c *object.Client) error {
	nodes, _, err := object.ListAll[*musterv1.Node](ctx, c, kind.Node, kind.Request{})
	if err != nil {
		return err
	}
	for _, n := range nodes {
		switch name := n.GetMeta().GetName(); {
		case n.GetInfo().GetImages() != musterv1.ImageMode_IMAGE_MODE_RUN:
		case spec.Verdict(wire.Text(n.GetStatus().GetVerdict())).Renews():
			r.nodes = append(r.nodes, name)
		default:
			fmt.Fprintf(r.env.Stderr, "%s: skipped, since it is not Ready\n", name)
		}
	}
	if len(r.nodes) == 0 {
		return errors.New(`no Ready node runs images: "muster describe node NAME" shows why`)
	}
	return nil
}

// onNodes runs the callback for all nodes concurrently, and handles the results in the order of the
// nodes. The callback may return a line of text, which is printed only if the output format is a
// table.
func (r *imageRun) onNodes(ctx context.Context, call func(node string) (images []*musterv1.Image, line string, err error)) {
	var g errgroup.Group
	g.SetLimit(maxConcurrentNodes)
	turn := make(chan struct{})
	close(turn)
	for _, node := range r.nodes {
		mine := turn
		next := make(chan struct{})
		turn = next
		g.Go(func() error {
			defer close(next)
			images, line, err := call(node)
			<-mine
			if err != nil {
				r.failed = true
				if !errors.Is(ctx.Err(), context.Canceled) {
					fmt.Fprintf(r.env.Stderr, "%s: %s\n", node, apicall.Explain(err))
				}
				return nil
			}
			for _, image := range images {
				r.results = append(r.results, nodeImage{node, image})
			}
			if line != "" && r.printer.IsTable() {
				fmt.Fprintf(r.env.Stdout, "%s: %s\n", node, line)
			}
			return nil
		})
	}
	// Wait always returns nil, because the goroutines print their own errors.
	_ = g.Wait()
}

func (r *imageRun) finish() (err error) {
	switch {
	case r.printer.Format == "name":
		var names []string
		for _, image := range r.results {
			names = append(names, image.names()...)
		}
		slices.Sort(names)
		out := bufio.NewWriter(r.env.Stdout)
		for _, name := range slices.Compact(names) {
			fmt.Fprintln(out, name)
		}
		err = out.Flush()
	case !r.printer.IsTable():
		err = output.List(r.printer, r.results, nodeImage.value)
	}
	if err != nil {
		return err
	}
	return cli.ReportedIf(r.failed)
}

func (r *imageRun) list(ctx context.Context, _ []string) error {
	r.onNodes(ctx, func(node string) ([]*musterv1.Image, string, error) {
		resp, err := r.images.ListImages(ctx, &musterv1.ListImagesRequest{Node: node})
		return resp.GetImages(), "", err
	})
	hasOnlyErrors := len(r.results) == 0 && r.failed
	if !r.printer.IsTable() || hasOnlyErrors {
		return nil
	}
	if len(r.results) == 0 {
		fmt.Fprintln(r.env.Stderr, "No images found.")
		return nil
	}
	var rows [][]string
	for _, i := range r.results {
		id := i.GetId()
		if r.printer.Format != "wide" {
			id = fmt.Sprintf("%.12s", strings.TrimPrefix(id, "sha256:"))
		}
		size := fmt.Sprintf("%.1fMi", float64(i.GetSizeBytes())/(1<<20))
		for _, name := range i.names() {
			rows = append(rows, []string{i.node, name, id, size, strconv.FormatBool(i.GetInUse()), display.Age(i.GetLastUseTime())})
		}
	}
	slices.SortFunc(rows, slices.Compare)
	return output.Table(r.env.Stdout, []string{"NODE", "IMAGE", "ID", "SIZE", "IN-USE", "LAST-USED"}, rows)
}

func (r *imageRun) pull(ctx context.Context, names []string) error {
	for _, name := range names {
		r.onNodes(ctx, func(node string) ([]*musterv1.Image, string, error) {
			resp, err := r.images.PullImage(ctx, &musterv1.PullImageRequest{Node: node, Name: name})
			return []*musterv1.Image{resp.GetImage()}, "pulled " + spec.NormalizeImage(name), err
		})
	}
	return nil
}

func (r *imageRun) remove(ctx context.Context, names []string) error {
	for _, name := range names {
		var absent atomic.Int64
		r.onNodes(ctx, func(node string) ([]*musterv1.Image, string, error) {
			_, err := r.images.RemoveImage(ctx, &musterv1.RemoveImageRequest{Node: node, Name: name})
			if reason.Of(err) == reason.ImageNotFound {
				absent.Add(1)
				return nil, "does not have " + name, nil
			}
			return nil, "removed " + name, err
		})
		if int(absent.Load()) == len(r.nodes) {
			r.failed = true
			fmt.Fprintf(r.env.Stderr, "image %s not found: \"muster image list\" shows the stored images\n", name)
		}
	}
	return nil
}

func (r *imageRun) importArchive(ctx context.Context, args []string) error {
	in := r.env.Stdin
	// regular is set if the archive is in a regular file. Unlike a pipe, such a file can be read
	// again for each node.
	var regular *os.File
	if args[0] != "-" {
		f, err := os.Open(args[0])
		if err != nil {
			return err
		}
		defer f.Close()
		switch fi, err := f.Stat(); {
		case err != nil:
			return err
		case fi.IsDir():
			return fmt.Errorf(`%s is a directory: for an OCI layout, run "tar -C %[1]s -c . | muster image import -"`, args[0])
		case fi.Mode().IsRegular():
			regular = f
		}
		in = f
	}
	if regular == nil {
		pipe := interruptible(ctx, in)
		defer pipe.Close()
		in = pipe
	}
	if regular == nil && len(r.nodes) > 1 {
		var err error
		if regular, err = spool(in); err != nil {
			return fmt.Errorf("copy the archive to a temporary file: %w", err)
		}
		defer regular.Close()
	}
	r.onNodes(ctx, func(node string) ([]*musterv1.Image, string, error) {
		archive := in
		if regular != nil {
			archive = io.NewSectionReader(regular, 0, math.MaxInt64)
		}
		images, err := r.sendArchive(ctx, node, archive)
		var names []string
		for _, image := range images {
			names = append(names, nodeImage{node, image}.names()...)
		}
		return images, "imported " + strings.Join(names, ", "), err
	})
	return nil
}

// interruptible wraps a reader. Reads from the result fail when ctx ends, even if the underlying
// reader is blocked.
func interruptible(ctx context.Context, in io.Reader) io.ReadCloser {
	r, w := io.Pipe()
	// This goroutine may never exit, because a read from a terminal can't be interrupted.
	go func() {
		defer context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })()
		_, err := io.Copy(w, in)
		w.CloseWithError(err)
	}()
	return r
}

// spool copies all data from the reader to a temporary file. The file disappears when it is closed.
func spool(in io.Reader) (*os.File, error) {
	f, err := os.CreateTemp("", "muster-image-")
	if err != nil {
		return nil, err
	}
	os.Remove(f.Name())
	if _, err := io.Copy(f, in); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (r *imageRun) sendArchive(ctx context.Context, node string, archive io.Reader) ([]*musterv1.Image, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := r.images.ImportImages(ctx)
	if err != nil {
		return nil, err
	}
	m := &musterv1.ImportImagesRequest{Node: node}
	for {
		// An error from Send only means that the RPC has ended. CloseAndRecv then returns the real
		// result.
		if stream.Send(m) != nil {
			break
		}
		part := make([]byte, archivePartBytes)
		n, err := io.ReadFull(archive, part)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, err
		}
		m = &musterv1.ImportImagesRequest{Data: part[:n]}
	}
	resp, err := stream.CloseAndRecv()
	return resp.GetImages(), err
}

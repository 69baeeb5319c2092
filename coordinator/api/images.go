package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxImageName limits the length of an image reference, in bytes. It is about twice the length
	// of the longest valid reference.
	maxImageName = 1024
	// maxImageList limits the size of a node's image list, in bytes. It equals the default message
	// size limit of gRPC clients, and is enough for about 15,000 images.
	maxImageList = 4 << 20
)

type imageService struct {
	musterv1.UnimplementedImageServiceServer
	*API
}

func (s *imageService) ListImages(ctx context.Context, req *musterv1.ListImagesRequest) (*musterv1.ListImagesResponse, error) {
	images, err := s.ask(ctx, req.GetNode(), &agentv1.ImageAsk{Operation: &agentv1.ImageAsk_List{List: true}}, noInput)
	return &musterv1.ListImagesResponse{Images: images}, err
}

func (s *imageService) PullImage(ctx context.Context, req *musterv1.PullImageRequest) (*musterv1.PullImageResponse, error) {
	if err := checkImageName(req.GetName()); err != nil {
		return nil, err
	}
	images, err := s.ask(ctx, req.GetNode(), &agentv1.ImageAsk{Operation: &agentv1.ImageAsk_Pull{Pull: req.GetName()}}, noInput)
	if err != nil {
		return nil, err
	}
	if len(images) != 1 {
		return nil, fmt.Errorf("node %s answered a pull with %d images", req.GetNode(), len(images))
	}
	return &musterv1.PullImageResponse{Image: images[0]}, nil
}

func (s *imageService) RemoveImage(ctx context.Context, req *musterv1.RemoveImageRequest) (*musterv1.RemoveImageResponse, error) {
	if err := checkImageName(req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.ask(ctx, req.GetNode(), &agentv1.ImageAsk{Operation: &agentv1.ImageAsk_Remove{Remove: req.GetName()}}, noInput)
	return &musterv1.RemoveImageResponse{}, err
}

func (s *imageService) ImportImages(stream musterv1.ImageService_ImportImagesServer) error {
	first, err := firstMessage(stream.Recv)
	if errors.Is(err, io.EOF) {
		return invalid("node", "required")
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	archive := make(chan *agentv1.InteractResponse)
	go func() { // exits when ImportImages returns, or earlier
		if err := relayArchive(ctx, first, stream, archive); err != nil {
			cancel(err)
		}
	}()
	images, err := s.ask(ctx, first.GetNode(), &agentv1.ImageAsk{Operation: &agentv1.ImageAsk_Import{Import: true}}, archive)
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	var names []string
	for _, image := range images {
		names = append(append(names, image.GetId()), image.GetTags()...)
	}
	trust.Audit(ctx, s.deps.Log.With("images", names), musterv1.ImageService_ImportImages_FullMethodName, first, err)
	if err != nil {
		return err
	}
	return stream.SendAndClose(&musterv1.ImportImagesResponse{Images: images})
}

// relayArchive forwards an image archive from the client to the agent, starting with the message m.
// It sends only as fast as the agent reads. At most 64 KiB are in flight, so an import does not
// delay lease renewals on the same connection.
func relayArchive(
	ctx context.Context, m *musterv1.ImportImagesRequest, from musterv1.ImageService_ImportImagesServer, to chan<- *agentv1.InteractResponse,
) error {
	send := func(part *agentv1.InteractResponse) {
		select {
		case to <- part:
		case <-ctx.Done():
		}
	}
	for {
		part, err := inputData("data", m.GetData())
		if err != nil {
			return err
		}
		send(part)
		m, err = from.Recv()
		if errors.Is(err, io.EOF) {
			send(inputClosed())
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func checkImageName(name string) error {
	if name == "" || len(name) > maxImageName {
		return invalid("name", fmt.Sprintf("must have 1 to %d bytes", maxImageName))
	}
	return nil
}

// noInput is a channel that never delivers anything. Image operations other than an import pass it
// to Sessions.Exec, which requires an input channel.
var noInput = make(<-chan *agentv1.InteractResponse)

// ask runs an operation on a node's image store, and returns the resulting images.
func (s *imageService) ask(
	ctx context.Context, node string, q *agentv1.ImageAsk, input <-chan *agentv1.InteractResponse,
) (images []*musterv1.Image, err error) {
	switch info, ok := s.deps.Cache.View().NodeInfo(node); {
	case node == "":
		return nil, invalid("node", "required")
	case !ok:
		return nil, fmt.Errorf("node %s: %w", node, store.ErrNotFound)
	case info.Images != spec.ImagesRun:
		return nil, fmt.Errorf("images are %w: %s", ErrUnsupported, cmp.Or(info.NoImages, "its agent runs with --images "+info.Images))
	}
	size, done := 0, false
	ask := &agentv1.Ask{Question: &agentv1.Ask_Image{Image: q}}
	err = s.deps.Sessions.Exec(ctx, node, ask, input, func(m *agentv1.InteractRequest) error {
		switch out := m.GetOutput().(type) {
		case *agentv1.InteractRequest_Image:
			size += proto.Size(m)
			if size > maxImageList {
				return fmt.Errorf("%w: the list of images exceeds %d MiB", ErrImageFailed, maxImageList>>20)
			}
			images = append(images, out.Image)
		case *agentv1.InteractRequest_Error:
			return fromAgentError(out.Error)
		case *agentv1.InteractRequest_ExitCode:
			done = true
		}
		return nil
	})
	switch {
	case done:
		return images, nil
	case err != nil:
		return nil, err
	}
	return nil, fmt.Errorf("ask node %s: %w", node, ErrNodeUnreachable)
}

package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/prepull"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
)

func (s *Session) setStandbyImages(pb *agentv1.StandbyImages) {
	if s.deps.Images == nil {
		return
	}
	var images []prepull.Image
	for _, i := range pb.GetImages() {
		image := prepull.Image{Name: i.GetName(), ImageID: i.GetImageId()}
		for _, config := range i.GetDockerConfigs() {
			image.Auth = append(image.Auth, config)
		}
		images = append(images, image)
	}
	s.deps.StandbyImages(images)
}

// image serves a request to list, pull, import or remove images.
func (o *connection) image(ctx context.Context, q *agentv1.ImageAsk, archive io.Reader, w *interactWriter) error {
	images, err := imageOperation(ctx, o.deps.Images, q, archive)
	if err != nil {
		return w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Error{Error: imageError(err)}})
	}
	for _, i := range images {
		pb := &musterv1.Image{
			Id: i.ID, Tags: i.Tags, Digests: i.Digests, SizeBytes: i.SizeBytes, LastUseTime: timestamppb.New(i.LastUsed), InUse: i.InUse,
		}
		if err := w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Image{Image: pb}}); err != nil {
			return err
		}
	}
	return w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_ExitCode{}})
}

func imageOperation(ctx context.Context, store container.Images, q *agentv1.ImageAsk, archive io.Reader) ([]container.Image, error) {
	if store == nil {
		return nil, fmt.Errorf("images: %w", container.ErrUnsupported)
	}
	switch op := q.GetOperation().(type) {
	case *agentv1.ImageAsk_List:
		return store.List(ctx)
	case *agentv1.ImageAsk_Pull:
		image, err := store.Pull(ctx, op.Pull, nil, nil)
		return []container.Image{image}, err
	case *agentv1.ImageAsk_Import:
		return store.Import(ctx, archive)
	case *agentv1.ImageAsk_Remove:
		return nil, store.Remove(ctx, op.Remove)
	}
	return nil, fmt.Errorf("this image operation is %w: upgrade the agent", container.ErrUnsupported)
}

func imageError(err error) *agentv1.AnswerError {
	why := reason.ImageFailed
	switch {
	case errors.Is(err, container.ErrNotFound):
		why = reason.ImageNotFound
	case errors.Is(err, container.ErrImageInUse):
		why = reason.ImageInUse
	case errors.Is(err, container.ErrUnsupported):
		why = reason.Unsupported
	}
	// The error text may include bytes from a registry or an image archive, but protobuf needs
	// valid UTF-8.
	return &agentv1.AnswerError{Reason: why, Message: strings.ToValidUTF8(err.Error(), "?")}
}

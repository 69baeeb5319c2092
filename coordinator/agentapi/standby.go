package agentapi

import (
	"google.golang.org/protobuf/proto"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// sendStandbyImages sends the list of images that the node should pull in advance, if the list has
// changed. The message includes the registry credentials from the pull secrets, but no other Secret
// data.
func (d *Dispatch) sendStandbyImages(stream connectStream, s *session) error {
	if d.deps.StandbyImages == nil {
		return nil
	}
	v := d.deps.Cache.View()
	m := &agentv1.StandbyImages{}
	size := 0
	var dropped []string
	for _, image := range d.deps.StandbyImages(s.node) {
		pb := &agentv1.StandbyImage{Name: image.Name, ImageId: image.ImageID}
		for _, key := range image.PullSecrets {
			if values, _, ok := lookupConfig(v, key); ok && spec.DockerConfig(values()) != nil {
				pb.DockerConfigs = append(pb.DockerConfigs, spec.DockerConfig(values()))
			}
		}
		if n := proto.Size(pb); size+n <= wire.MaxChunkBytes {
			m.Images = append(m.Images, pb)
			size += n
		} else {
			dropped = append(dropped, image.Name)
		}
	}
	neverNeeded := s.sentStandby == nil && len(m.GetImages())+len(dropped) == 0
	if neverNeeded || proto.Equal(m, s.sentStandby) {
		return nil
	}
	if len(dropped) > 0 {
		d.deps.Log.Warn("images are not pulled ahead: the node's pull secrets exceed 1 MiB", "node", s.node, "images", dropped)
	}
	s.sentStandby = m
	return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_StandbyImages{StandbyImages: m}})
}

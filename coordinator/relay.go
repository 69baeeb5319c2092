package coordinator

import (
	"context"
	"encoding/json"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	"github.com/musterhq/muster/internal/wake"
)

// relay asks the followers, one after another, to send a notification that the leader could not
// deliver. It skips a follower whose call fails, or that cannot connect to the receiver either. It
// implements alert.Deps.Relay.
func (t *term) relay(ctx context.Context, id string, message receiver.Message) *receiver.Error {
	data, _ := json.Marshal(message) // never fails
	for _, address := range t.followers.Reachable() {
		conn, err := t.peers.Conn(address)
		if err != nil {
			continue
		}
		calling, cancel := context.WithTimeout(ctx, receiver.Timeout+5*time.Second)
		resp, err := peerv1.NewPeerServiceClient(conn).Relay(calling, &peerv1.RelayRequest{Receiver: id, Message: data})
		cancel()
		if status.Code(err) == codes.ResourceExhausted {
			return &receiver.Error{Text: "the leader cannot connect, and the message is too large for another coordinator", Refused: true}
		}
		var failure *receiver.Error
		if err != nil || json.Unmarshal(resp.GetFailure(), &failure) != nil {
			continue
		}
		if failure == nil || !failure.Unreachable {
			return failure
		}
	}
	return &receiver.Error{Text: "no other coordinator can connect", Unreachable: true}
}

// serveRelay implements peers.Deps.Relay.
func (r *run) serveRelay(ctx context.Context, req *peerv1.RelayRequest) (*peerv1.RelayResponse, error) {
	if !wake.Wait(ctx, r.cache.Ready()) {
		return nil, ctx.Err()
	}
	var message receiver.Message
	settings, _, err := r.clusterSettings()
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(req.GetMessage(), &message); err != nil {
		return nil, err
	}
	for _, removed := range (receiverStore{r}).Read().LastMessages {
		settings.Alerts.Add(removed.Setting)
	}
	failure, err := json.Marshal(settings.Alerts.Send(ctx, req.GetReceiver(), message))
	return &peerv1.RelayResponse{Failure: failure}, err
}

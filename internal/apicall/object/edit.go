package object

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

// ErrUnchanged aborts an edit that would change nothing.
var ErrUnchanged = errors.New("nothing to change")

// maxEdits is the maximum number of tries for an edit that keeps failing with a conflict.
const maxEdits = 10

// Edit reads an object, lets the callback modify it, and writes it back. After a revision conflict,
// it starts again. If the callback returns an error, Edit returns that error without writing.
func Edit[M kind.Message](ctx context.Context, c *Client, t Ref, change func(M) error) (kind.Response, error) {
	for try := 1; ; try++ {
		i, err := c.Find(ctx, t.Kind, t.Namespace, t.Name)
		if err == nil {
			err = change(i.Object.(M))
		}
		if err != nil {
			return kind.Response{}, err
		}
		r, err := t.Kind.Call(ctx, c, kind.Update, kind.Request{Object: i.Object})
		if try == maxEdits || reason.Of(err) != "REVISION_CONFLICT" || !wake.Sleep(ctx, rand.N(time.Duration(try)*20*time.Millisecond)) {
			return r, err
		}
	}
}

// EditIfChanged is like Edit, but writes nothing if the callback leaves the object as it is. It
// reports whether the stored object has changed.
func EditIfChanged[M kind.Message](ctx context.Context, c *Client, t Ref, change func(M) error) (changed bool, err error) {
	r, err := Edit(ctx, c, t, func(m M) error {
		before := proto.Clone(m)
		if err := change(m); err != nil || !proto.Equal(before, m) {
			return err
		}
		return ErrUnchanged
	})
	if errors.Is(err, ErrUnchanged) {
		return false, nil
	}
	return r.Result != musterv1.WriteResult_WRITE_RESULT_UNCHANGED, err
}

package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

// errUnchanged aborts an edit that would change nothing.
var errUnchanged = errors.New("nothing to change")

// maxEdits is the maximum number of tries for an edit that keeps failing with a conflict.
const maxEdits = 10

// edit reads an object, lets the callback modify it, and writes it back. After a revision conflict, it starts again. If the
// callback returns an error, edit returns that error without writing.
func edit[M kind.Message](ctx context.Context, c *client, t objectRef, change func(M) error) (kind.Response, error) {
	for try := 1; ; try++ {
		i, err := c.find(ctx, t.kind, t.namespace, t.name)
		if err == nil {
			err = change(i.object.(M))
		}
		if err != nil {
			return kind.Response{}, err
		}
		r, err := t.kind.Call(ctx, c, kind.Update, kind.Request{Object: i.object})
		if try == maxEdits || reason.Of(err) != "REVISION_CONFLICT" || !wake.Sleep(ctx, rand.N(time.Duration(try)*20*time.Millisecond)) {
			return r, err
		}
	}
}

// editIfChanged is like edit, but writes nothing if the callback leaves the object as it is. It reports whether the stored object has
// changed.
func editIfChanged[M kind.Message](ctx context.Context, c *client, t objectRef, change func(M) error) (changed bool, err error) {
	r, err := edit(ctx, c, t, func(m M) error {
		before := proto.Clone(m)
		if err := change(m); err != nil || !proto.Equal(before, m) {
			return err
		}
		return errUnchanged
	})
	if errors.Is(err, errUnchanged) {
		return false, nil
	}
	return r.Result != musterv1.WriteResult_WRITE_RESULT_UNCHANGED, err
}

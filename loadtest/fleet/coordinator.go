package fleet

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// coordinatorJob configures the coordinator process. Port 0 in Listen selects a free port.
type coordinatorJob struct {
	Dir, Listen string
	LeaseTTL    time.Duration
}

// RunCoordinator implements the child process that runs the coordinator under test. Its input is a coordinatorJob. It prints one
// line as soon as the coordinator is serving. When the input is closed, it stops the coordinator and removes the data directory.
func RunCoordinator(ctx context.Context, in io.Reader, out io.Writer, heap coordinator.Heap) error {
	signal.Ignore(syscall.SIGPIPE) // keep running after the parent exits, in order to remove the data directory
	var j coordinatorJob
	ctx, cancel, _, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	dir := j.Dir
	settings := coordinator.DefaultSettings()
	settings.LeaseTTL = j.LeaseTTL
	c, err := coordinator.New(coordinator.Config{
		DataDir: dir, Listen: j.Listen, HTTPListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0", Advertise: "127.0.0.1", Name: "loadtest",
		Settings: settings, Heap: heap, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.Run(ctx) })
	g.Go(func() error {
		for wake.Sleep(ctx, 20*time.Millisecond) {
			if _, err := os.Stat(filepath.Join(dir, "client.yaml")); err == nil {
				_, err := io.WriteString(out, "{}\n")
				return err
			}
		}
		return nil
	})
	return errors.Join(g.Wait(), os.RemoveAll(dir))
}

// startCoordinator starts the coordinator process and waits until it is serving.
func (t *Test) startCoordinator(j coordinatorJob) (*harness.Child, error) {
	c, _, err := harness.StartReady("start the coordinator", t.cfg.CoordinatorArgv, t.coordinatorCPUs, j)
	return c, err
}

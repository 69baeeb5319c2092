package simhost

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Delay describes what happens to the frames that a host sends on eth0. They keep their order. The
// round trip between two hosts is the sum of their times.
type Delay struct {
	// Time is the mean delay. That of a single frame differs from it by up to Jitter.
	Time, Jitter time.Duration
	// Loss is the fraction (0 to 1) of the frames that are dropped.
	Loss float64
}

// SetDelay replaces the delay of a host, which is zero at first. Boot and Heal don't change it. It
// fails without Fabric.Delays.
func (n *Net) SetDelay(name string, d Delay) error {
	switch {
	case !n.fabric.Delays:
		return fmt.Errorf("delay %s: set Fabric.Delays", name)
	case d.Jitter < 0, d.Time < d.Jitter, d.Loss < 0, d.Loss > 1:
		return fmt.Errorf("delay %s by %+v: want a jitter from 0 to the time, and a loss from 0 to 1", name, d)
	}
	n.host(name).delay.Store(&d)
	return nil
}

const (
	// maxFrame is larger than any frame of a tap device, in bytes.
	maxFrame = 1 << 17
	// maxFramesInFlight limits a cable's memory. It allows about 300 Mbit/s at a delay of 300 ms.
	maxFramesInFlight = 8192
)

// cable copies frames between two tap devices: eth0 of a host, and its port. It does the work of
// netem, which not every kernel has.
type cable struct {
	eth0, port *os.File
	cancel     context.CancelFunc
	copiers    sync.WaitGroup
}

// frame is on its way from a host to its port.
type frame struct {
	data    []byte
	arrival time.Time
}

// newCable creates both devices. They exist until close is called.
func (n *Net) newCable(h *host) (*cable, error) {
	eth0, err := openTap(h.net, "eth0")
	if err != nil {
		return nil, err
	}
	port, err := openTap(n.fabricNS, h.port)
	if err != nil {
		return nil, errors.Join(err, eth0.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	c := &cable{eth0: eth0, port: port, cancel: cancel}
	inFlight := make(chan frame, maxFramesInFlight)
	c.copiers.Go(func() { c.send(&h.delay, inFlight) })
	c.copiers.Go(func() { c.deliver(ctx, inFlight) })
	c.copiers.Go(func() {
		readFrames(port, func(data []byte) {
			_, _ = eth0.Write(data) // a link that is down loses the frame
		})
	})
	return c, nil
}

// send queues the frames of the host until the cable is closed.
func (c *cable) send(delay *atomic.Pointer[Delay], inFlight chan<- frame) {
	defer close(inFlight)
	readFrames(c.eth0, func(data []byte) {
		d := delay.Load()
		if rand.Float64() < d.Loss {
			return
		}
		jitter := rand.N(2*d.Jitter+1) - d.Jitter
		select {
		case inFlight <- frame{bytes.Clone(data), time.Now().Add(d.Time + jitter)}:
		default: // a full queue loses the frame
		}
	})
}

// deliver writes each frame to the port at its time.
func (c *cable) deliver(ctx context.Context, inFlight <-chan frame) {
	for f := range inFlight {
		select {
		case <-time.After(time.Until(f.arrival)):
			_, _ = c.port.Write(f.data) // a link that is down loses the frame
		case <-ctx.Done():
			return
		}
	}
}

func (c *cable) close() {
	c.cancel()
	c.port.Close()
	c.eth0.Close()
	c.copiers.Wait()
}

// readFrames calls handle for each frame, until the device is closed or deleted. The data is valid
// only during the call.
func readFrames(tap *os.File, handle func(data []byte)) {
	buffer := make([]byte, maxFrame)
	for {
		size, err := tap.Read(buffer)
		if err != nil {
			return
		}
		handle(buffer[:size])
	}
}

// openTap creates a tap device in a network namespace.
func openTap(ns netns.NsHandle, name string) (tap *os.File, err error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	err = inNamespace(ns, func() error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return fmt.Errorf("open /dev/net/tun: %w", err)
		}
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			unix.Close(fd)
			return fmt.Errorf("create the tap device %s: %w", name, err)
		}
		tap = os.NewFile(uintptr(fd), name) // Go can poll the descriptor only after it has a device
		return nil
	})
	return tap, err
}

package cluster

import (
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/simhost"
)

// BenchmarkPodNetwork measures one TCP connection between pods on two hosts, with VXLAN and with
// direct routes. Both clusters run at the same time, and take turns. It reports the medians of the
// rounds.
//
// The links have no delay and no limit, and pass up to 64 KiB at once, like cards with offloads for
// tunnels. So the ratios show the cost in CPU time. They leave out the share of a real link that
// the tunnel's headers take.
func BenchmarkPodNetwork(b *testing.B) {
	const turns, window = 15, time.Second
	direct, vxlan := startPodPair(b, "direct"), startPodPair(b, "vxlan")
	for b.Loop() {
		samples := map[string][]float64{}
		for range turns {
			directRate := direct.gigabitsPerSecond(window)
			vxlanRate := vxlan.gigabitsPerSecond(window)
			directTime := direct.roundTripMicroseconds(window)
			vxlanTime := vxlan.roundTripMicroseconds(window)
			for unit, value := range map[string]float64{
				"direct-Gbit/s": directRate, "vxlan-Gbit/s": vxlanRate, "throughput-ratio": vxlanRate / directRate,
				"direct-µs": directTime, "vxlan-µs": vxlanTime, "round-trip-ratio": vxlanTime / directTime,
			} {
				samples[unit] = append(samples[unit], value)
			}
		}
		for unit, values := range samples {
			slices.Sort(values)
			b.ReportMetric(values[turns/2], unit)
			b.Logf("%s: from %.2f to %.2f", unit, values[0], values[turns-1])
		}
	}
}

// podPair has both ends of a connection between pods on two hosts.
type podPair struct {
	*Cluster
	near, far net.Conn
}

func startPodPair(b *testing.B, mode string) podPair {
	c := Start(b, 2, OnFabric(b, 2, simhost.Fabric{Shape: simhost.Flat}), WithLease(time.Minute, time.Minute),
		WithCoordinator("--pod-network", mode))
	pods := c.startMirrorPods("node-1", "node-2")
	listener := pods[1].listen(b)
	near, err := pods[0].dial(b.Context(), "tcp4", pods[1].address+":8080")
	c.noError(err)
	b.Cleanup(func() { near.Close() })
	far, err := listener.Accept()
	c.noError(err)
	b.Cleanup(func() { far.Close() })
	return podPair{c, near, far}
}

func (p podPair) gigabitsPerSecond(window time.Duration) float64 {
	const blockSize, blocksPerBatch = 128 << 10, 1024
	out, in := make([]byte, blockSize), make([]byte, blockSize)
	bits := 0.0
	start := time.Now()
	for time.Since(start) < window {
		go func() {
			for range blocksPerBatch {
				p.near.Write(out) // after an error, the reader times out
			}
		}()
		p.noError(p.far.SetReadDeadline(time.Now().Add(time.Minute)))
		for range blocksPerBatch {
			if _, err := io.ReadFull(p.far, in); err != nil {
				p.t.Fatal(err)
			}
		}
		bits += 8 * blockSize * blocksPerBatch
	}
	return bits / 1e9 / time.Since(start).Seconds()
}

// roundTripMicroseconds returns the median time for one byte in each direction. One goroutine
// serves both ends, because the time to wake up another thread would hide the difference.
func (p podPair) roundTripMicroseconds(window time.Duration) float64 {
	message := make([]byte, 1)
	pass := func(from, to net.Conn) {
		if _, err := from.Write(message); err != nil {
			p.t.Fatal(err)
		}
		if _, err := to.Read(message); err != nil {
			p.t.Fatal(err)
		}
	}
	var times []time.Duration
	for start := time.Now(); time.Since(start) < window; {
		sent := time.Now()
		pass(p.near, p.far)
		pass(p.far, p.near)
		times = append(times, time.Since(sent))
	}
	slices.Sort(times)
	return float64(times[len(times)/2]) / float64(time.Microsecond)
}

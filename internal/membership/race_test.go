//go:build race

package membership

import (
	"runtime"
	"testing"
)

// In Go 1.26, the race detector itself can crash in these tests if they have several CPUs
// (go.dev/issue/78156). It judges by the order of synchronization, so it also finds races on one.
func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1)
	m.Run()
}

package process_test

import (
	"testing"

	"github.com/musterhq/muster/agent/container"
)

func TestStdinStaysOpenAndTerminalReachesTheLog(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.expect(`cat && echo ended`, "ended", asUser)
	b.expect(`[ -p /dev/stdin -a -r /dev/stdin ] && echo pipe; { timeout 1 cat; } 2>/dev/null || echo open`, "pipe open", asUser,
		func(c *container.ContainerConfig) { c.Stdin = true })
	b.expect(`[ -t 0 -a -t 1 -a -t 2 ] && tty; echo error >/dev/stderr; echo own >/dev/tty; echo console >/dev/console`,
		"/dev/pts/0 error own console", asUser,
		func(c *container.ContainerConfig) { c.TTY = true })
}

package process_test

import (
	"os"
	"path/filepath"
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

// The setup process has root's rights. The links lead to a file of the test, so the test does no
// harm if it fails.
func TestVolumeAtDevCannotMakeTheSetupOpenAnotherFile(t *testing.T) {
	t.Parallel()
	b := newFixtureOf(t, func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} })
	b.needs("user")
	private := filepath.Join(b.Dirs(b.ref).Pod, "private")
	if err := os.WriteFile(private, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	at := func(target string) func(*container.ContainerConfig) {
		return func(c *container.ContainerConfig) { c.Mounts = []container.Mount{{Volume: "v", Target: target}} }
	}
	b.output("ln -s "+private+" /v/null; ln -s "+private+" /v/ptmx", asUser, at("/v"))
	c := b.sh("sleep 3600", asUser, at("/dev"), func(c *container.ContainerConfig) { c.Name = "other" })
	if got := b.exec(c.ID, "cat"); got != "" {
		t.Errorf("an exec reads %q from its stdin", got)
	}
	b.expect("test -t 0 && echo terminal", "terminal", asUser, at("/dev"), func(c *container.ContainerConfig) { c.TTY = true })
}

func TestTerminalOfAHostCommandHasAName(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs("user")
	for _, target := range []string{"/dev/termination-log", "/new-in-the-root"} { // a missing mount point replaces its directory
		b.expect(`test $(tty) -ef /dev/stdin && dirname $(tty); echo own >/dev/tty`, "/dev/pts own", asUser,
			func(c *container.ContainerConfig) { c.TTY, c.TerminationMessagePath = true, target })
	}
}

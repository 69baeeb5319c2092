package simhost

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// initReady is the output of an init process that has started successfully. Any other output is an
// error message.
const initReady = "ready"

// Init implements PID 1 of a simulated host and returns the exit status. It sets the host up, and
// then reaps orphans until stdin is closed. This happens at the latest when the process that
// created the host exits. When PID 1 exits, the kernel kills the host's other processes.
func Init(hostname string) (status int) {
	if err := setUp(hostname); err != nil {
		fmt.Print(err)
		return 1
	}
	children := make(chan os.Signal, 1)
	signal.Notify(children, unix.SIGCHLD)
	creator := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // wait for EOF
		close(creator)
	}()
	fmt.Print(initReady)
	os.Stdout.Close()
	for {
		for {
			if pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); pid <= 0 && err != unix.EINTR {
				break
			}
		}
		select {
		case <-children:
		case <-creator:
			return 0
		}
	}
}

// setUp gives the host a separate hostname, product UUID, boot ID, /proc and cgroup mounts, and an
// empty /run.
func setUp(hostname string) error {
	for _, m := range []struct {
		source, target, kind string
		flags                uintptr
		data                 string
	}{
		{"", "/", "", unix.MS_REC | unix.MS_PRIVATE, ""},
		{"proc", "/proc", "proc", unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC, ""},
		{"tmpfs", "/run", "tmpfs", unix.MS_NOSUID | unix.MS_NODEV, "mode=755"},
		{"tmpfs", "/sys/class", "tmpfs", unix.MS_NOSUID | unix.MS_NODEV, "mode=755"},
	} {
		if err := unix.Mount(m.source, m.target, m.kind, m.flags, m.data); err != nil {
			return fmt.Errorf("mount %s: %w", m.target, err)
		}
	}
	if err := os.Mkdir("/run/netns", 0o755); err != nil {
		return err
	}
	const mainboard = "/sys/class/dmi/id"
	if err := os.MkdirAll(mainboard, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(mainboard+"/product_uuid", []byte(hostname+"\n"), 0o400); err != nil {
		return err
	}
	return errors.Join(setBootID(), remountCgroups(), unix.Sethostname([]byte(hostname)))
}

// setBootID mounts a random ID over the kernel's boot ID.
func setBootID() error {
	const random = "/proc/sys/kernel/random/"
	id, err := os.ReadFile(random + "uuid")
	if err != nil {
		return err
	}
	if err := os.WriteFile("/run/boot_id", id, 0o444); err != nil {
		return err
	}
	if err := unix.Mount("/run/boot_id", random+"boot_id", "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount %sboot_id: %w", random, err)
	}
	return nil
}

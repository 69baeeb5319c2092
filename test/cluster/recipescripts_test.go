package cluster

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// recipePlugins is the directory into which the recipes install their programs.
const recipePlugins = "/etc/muster/plugins"

// fakeSystemctl answers as "systemctl is-active" of systemd 252 does. The unit redis-server is
// active unless the file systemctl.stopped exists.
const fakeSystemctl = `#!/bin/sh
[ "$3" != no-bus ] || { echo 'Failed to connect to bus: No such file or directory' >&2; exit 1; }
[ "$*" = 'is-active -- redis-server' ] && [ ! -e "$0.stopped" ] || { echo inactive; exit 3; }
echo active
`

// startNamedProcess starts a process whose name no other process has. Its program is in dir.
func startNamedProcess(t *testing.T, dir string) (name string, process *os.Process) {
	// The kernel keeps only the first 15 bytes of this name.
	name = fmt.Sprintf("d%08x-with-a-long-name", uint32(time.Now().UnixNano()))
	if err := os.Symlink("/bin/bash", filepath.Join(dir, name)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), filepath.Join(dir, name), "-c", "read")
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	return name, cmd.Process
}

// serveLocalPort returns a port on which each connection is closed after a call of handle.
func serveLocalPort(t *testing.T, handle func(net.Conn)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			handle(conn)
			conn.Close()
		}
	}()
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}

func TestScriptsOfRecipesTakeOnlyANameOrAPortAndPrintOnlyAState(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "")
	s.run("install /dev/stdin systemctl <<'EOF'\n" + fakeSystemctl + "EOF")
	for _, e := range readExamples(t, "docs/guides/recipes.md", "") {
		if strings.HasPrefix(e.command, "sudo install") {
			s.run(strings.NewReplacer("sudo ", "", recipePlugins, s.dir).Replace(e.command))
		}
	}
	run := func(script string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), filepath.Join(s.dir, script), args...)
		cmd.Env = []string{"PATH=" + s.dir + ":/usr/bin:/bin", "LC_ALL=C"}
		out, _ := cmd.CombinedOutput()
		return fmt.Sprint(cmd.ProcessState.ExitCode(), " ", strings.TrimSpace(string(out)))
	}
	want := func(state, script string, args ...string) {
		t.Helper()
		if got := run(script, args...); got != state {
			t.Errorf("%s %q: got %q, want %q", script, args, got, state)
		}
	}
	for _, script := range []string{"unit", "process", "port"} {
		for _, args := range [][]string{
			{}, {""}, {"1", "2"}, {"1", ""}, {"", "1"}, {"1 2"}, {"1\n"}, {"1,2"}, {"-1"}, {"--help"}, {"-Hroot@host"}, {"1", "--root=/"},
			{"*"}, {"1*"}, {".*"}, {"1?"}, {"[1]"}, {"1|2"}, {"/etc/passwd"}, {".."}, {"1/../2"}, {"$(id)"}, {"a[$(id)]"}, {"1;id"}, {"1+1"}, {"é"},
		} {
			want("2 invalid", script, args...)
		}
	}

	want("0 active", "unit", "redis-server")
	want("3 inactive", "unit", "postgresql@15-main.service")
	want("1 no answer from systemd", "unit", "no-bus")

	name, process := startNamedProcess(t, s.dir)
	s.eventually("the process runs", func() bool { return run("process", name) == "0 running" })
	want("1 stopped", "process", name[:8])
	want("1 stopped", "process", name[:8]+"."+name[9:])
	if err := process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	s.eventually("a frozen process counts as stopped", func() bool { return run("process", name) == "1 stopped" })
	if err := process.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	s.eventually("it is a zombie", func() bool { return s.run(fmt.Sprint("ps -o state= -p ", process.Pid)) == "Z" })
	want("1 stopped", "process", name)

	for _, port := range []string{"0", "022", "65536", "ssh", "127.0.0.1:22"} {
		want("2 invalid", "port", port)
	}
	want("1 closed", "port", "1")
	want("0 open", "port", serveLocalPort(t, func(c net.Conn) { io.Copy(io.Discard, c) }))
	want("0 open", "port", serveLocalPort(t, func(c net.Conn) { io.WriteString(c, "a secret\n") }))
	// In a trial, docker-proxy 20.10.24 accepted each connection, and closed it when the container
	// refused.
	proxy := serveLocalPort(t, func(net.Conn) {})
	s.eventually("a proxy without a server counts as closed", func() bool { return run("port", proxy) == "1 closed" })
}

// In check_disk 2.3.3, -w and -c judge only blocks. Without -E, it judges the parent of a file
// system that is not mounted.
func TestRecipeForDisksFindsMissingBlocksInodesAndMounts(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "")
	if !s.installed("test -x /usr/lib/nagios/plugins/check_disk && unshare -rm true") {
		t.Skip("needs the monitoring plugins and user namespaces")
	}
	words := regexp.MustCompile(`\[(check_disk, .*)/\]`).FindStringSubmatch(repoFile(t, "docs/guides/recipes.md"))[1]
	plugin := "/usr/lib/nagios/plugins/" + strings.ReplaceAll(words, ",", "") + "$PWD/disk"
	const mount = "mount -t tmpfs -o size=4m,nr_inodes=20 tmpfs disk"
	s.run("mkdir disk")
	for setup, want := range map[string]string{
		mount: "0",
		// Like btrfs, this file system has no count of inodes.
		strings.Replace(mount, "=20", "=0", 1):      "0",
		mount + "; touch disk/{1..16}":              "1",
		mount + "; touch disk/{1..20}":              "2",
		mount + "; head -c 4M /dev/zero >disk/file": "2",
		mount + "; umount disk":                     "2",
	} {
		if got := s.run(fmt.Sprintf("unshare -rm bash -c '{ %s; %s; } &>/dev/null; echo $?'", setup, plugin)); got != want {
			t.Errorf("after %s: the exit status is %s, want %s", setup, got, want)
		}
	}
}

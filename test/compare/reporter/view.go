package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// view reports only facts that the container runtime decides. It leaves out what depends on the
// kernel's version or configuration.
func view() {
	viewProcess()
	viewRights()
	viewStreams()
	viewNames()
	viewMounts()
	viewFiles()
	viewCgroups()
	viewAttempts()
}

// fields splits each line of a file at the first separator.
func fields(path, separator string) map[string]string {
	all := map[string]string{}
	for line := range strings.Lines(read(path)) {
		key, value, _ := strings.Cut(line, separator)
		all[key] = strings.Join(strings.Fields(value), " ")
	}
	return all
}

// outcome returns "ok", or the name of the error number.
func outcome(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return unix.ErrnoName(errno)
	} else if err != nil {
		return err.Error()
	}
	return "ok"
}

func viewProcess() {
	pid := os.Getpid()
	session, _ := unix.Getsid(0)
	say("is process 1", pid == 1)
	say("leads its group", unix.Getpgrp() == pid)
	say("leads its session", session == pid)
	if strings.Contains(read("/proc/1/cmdline"), "muster-test-host") {
		say("processes", "the node's")
	} else {
		say("parent", []string{"outside", "process 1", "another process"}[min(os.Getppid(), 2)])
		say("process 1", strings.TrimSpace(read("/proc/1/comm")))
		others := map[string]bool{}
		paths, _ := filepath.Glob("/proc/[0-9]*/comm")
		for _, path := range paths {
			if path != "/proc/1/comm" && path != fmt.Sprintf("/proc/%d/comm", pid) {
				others[strings.TrimSpace(read(path))] = true
			}
		}
		say("other processes", slices.Sorted(maps.Keys(others)))
	}
	dir, _ := os.Getwd()
	say("working directory", dir)
	say("umask", fields("/proc/self/status", ":")["Umask"])
	for variable := range strings.SplitSeq(strings.TrimSuffix(read("/proc/self/environ"), "\x00"), "\x00") {
		name, value, _ := strings.Cut(variable, "=")
		say("env "+name, strconv.Quote(value))
	}
	// Go raises its own limit of open files, and restores it for a child.
	limits, _ := exec.Command("/bin/cat", "/proc/self/limits").Output()
	for _, m := range regexp.MustCompile(`Max (.*?)  +(\w+) +(\w+)`).FindAllStringSubmatch(string(limits), -1) {
		say("limit "+m[1], m[2]+" "+m[3])
	}
	// The exact score depends on the node's memory, and on its right to lower scores.
	switch score, _ := strconv.Atoi(strings.TrimSpace(read("/proc/self/oom_score_adj"))); {
	case score == 1000:
		say("oom_score_adj", score)
	case score > 0:
		say("oom_score_adj", "1 to 999")
	default:
		say("oom_score_adj", "at most 0")
	}
}

var capabilities = strings.Fields(`CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE
	NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN
	SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG
	WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE`)

func viewRights() {
	status := fields("/proc/self/status", ":")
	for _, key := range []string{"Uid", "Gid", "NoNewPrivs", "Seccomp"} {
		say(key, status[key])
	}
	groups, _ := os.Getgroups()
	slices.Sort(groups)
	say("groups", groups)
	for bit, name := range capabilities {
		var sets []string
		for _, set := range []string{"Bnd", "Prm", "Eff", "Inh", "Amb"} {
			if mask, _ := strconv.ParseUint(status["Cap"+set], 16, 64); mask>>bit&1 == 1 {
				sets = append(sets, set)
			}
		}
		if sets != nil {
			say("capability "+name, strings.Join(sets, " "))
		}
	}
	say("user namespace", !strings.Contains(read("/proc/self/uid_map"), "4294967295"))
}

func viewStreams() {
	kinds := map[uint32]string{unix.S_IFIFO: "pipe", unix.S_IFCHR: "device", unix.S_IFSOCK: "socket", unix.S_IFREG: "file"}
	for fd, name := range []string{"stdin", "stdout", "stderr"} {
		var st unix.Stat_t
		check(unix.Fstat(fd, &st))
		kind := kinds[st.Mode&unix.S_IFMT]
		if _, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil {
			kind = "terminal"
		}
		say(name, kind)
		if kind != "device" {
			say(name+" mode", fmt.Sprintf("%o", st.Mode&0o7777))
			say(name+" user", st.Uid)
		}
		say("open /dev/"+name, open("/dev/"+name, []int{unix.O_RDONLY, unix.O_WRONLY, unix.O_WRONLY}[fd]))
	}
	say("open /dev/tty", open("/dev/tty", unix.O_RDWR))
}

func open(path string, flags int) string {
	fd, err := unix.Open(path, flags|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
	if err == nil {
		unix.Close(fd)
	}
	return outcome(err)
}

func viewNames() {
	name, _ := os.Hostname()
	say("host name", name)
	say("/etc/hostname", strconv.Quote(read("/etc/hostname")))
	for _, file := range []string{"/etc/hosts", "/etc/resolv.conf"} {
		for line := range strings.Lines(read(file)) {
			if words := strings.Fields(line); len(words) > 0 && words[0][0] != '#' {
				if words[0] == "options" {
					slices.Sort(words[1:]) // the kubelet's order is random
				}
				say(file+" "+words[0], strings.Join(words[1:], " "))
			}
		}
	}
	for _, name := range []string{"ip_unprivileged_port_start", "ping_group_range"} {
		say("sysctl "+name, strings.Join(strings.Fields(read("/proc/sys/net/ipv4/"+name)), " "))
	}
}

func viewMounts() {
	mounts := map[string][]string{} // a later mount hides an earlier one
	for line := range strings.Lines(read("/proc/self/mountinfo")) {
		if words := strings.Fields(line); !strings.HasPrefix(words[4], "/proc/") && !strings.HasPrefix(words[4], "/sys/") {
			mounts[words[4]] = strings.Split(words[5], ",")
		}
	}
	for path, options := range mounts {
		say("mount "+path, options[0])
		if info, err := os.Stat(path); err != nil || !info.IsDir() {
			continue
		}
		for _, flag := range []string{"nosuid", "nodev", "noexec"} {
			if slices.Contains(options, flag) {
				say("mount "+path+" "+flag, true)
			}
		}
		var st unix.Statfs_t
		if unix.Statfs(path, &st) != nil || st.Type != unix.TMPFS_MAGIC {
			continue
		}
		if size := int64(st.Blocks) * st.Bsize; size <= 128<<20 {
			say("mount "+path+" in memory", size)
		} else {
			say("mount "+path+" in memory", "large") // depends on the node's memory
		}
	}
	// A path that the kernel lacks counts as protected.
	for path := range strings.FieldsSeq("/proc/acpi /proc/kcore /proc/keys /proc/latency_stats /proc/timer_list /proc/scsi /sys/firmware") {
		entries, _ := os.ReadDir(path)
		info, err := os.Stat(path)
		isRegularFile := err == nil && info.Mode().IsRegular()
		if len(entries) > 0 || isRegularFile {
			say("not masked "+path, true)
		}
	}
	for path := range strings.FieldsSeq("/proc/bus /proc/fs /proc/irq /proc/sys /proc/sys/net /proc/sysrq-trigger") {
		if st := (unix.Statfs_t{}); unix.Statfs(path, &st) == nil && st.Flags&unix.ST_RDONLY == 0 {
			say("not read-only "+path, true)
		}
	}
}

// stamp matches the name of the directory that has the current version of a volume's files.
var stamp = regexp.MustCompile(`\.\.\d[\w.]+`)

func viewFiles() {
	paths := []string{"/", "."}
	for _, pattern := range []string{"/*", "/dev/*", "/etc/*", "/seeded/*", "/srv/*"} {
		found, _ := filepath.Glob(pattern)
		paths = append(paths, found...)
	}
	_ = filepath.WalkDir("/v", func(path string, _ fs.DirEntry, _ error) error {
		paths = append(paths, path)
		return nil
	})
	slices.Sort(paths)
	for _, path := range slices.Compact(paths) {
		info, err := os.Lstat(path)
		if err != nil || path == "/dev/core" { // depends on the kernel
			continue
		}
		name := stamp.ReplaceAllString(path, "..STAMP")
		st := info.Sys().(*syscall.Stat_t)
		say("owner "+name, fmt.Sprintf("%d:%d", st.Uid, st.Gid))
		if target, err := os.Readlink(path); err == nil {
			say("link "+name, stamp.ReplaceAllString(target, "..STAMP"))
			continue
		}
		say("mode "+name, info.Mode())
		say("write "+name, outcome(unix.Faccessat(unix.AT_FDCWD, path, unix.W_OK, unix.AT_EACCESS)))
		if strings.HasPrefix(path, "/v/") && info.Mode().IsRegular() {
			content, err := os.ReadFile(path)
			say("content "+name, fmt.Sprintf("%q %s", content, outcome(err)))
		}
	}
}

// viewCgroups reports the limits in the same form for both versions of cgroups.
func viewCgroups() {
	value := func(file string) string { return strings.TrimSpace(read("/sys/fs/cgroup/" + file)) }
	memory := value("memory.max")
	cpu := value("cpu.max")
	file := "memory.max"
	if exists("/sys/fs/cgroup/memory") {
		file = "memory/memory.limit_in_bytes"
		memory = regexp.MustCompile(`^\d{19}$`).ReplaceAllString(value(file), "max")
		cpu = strings.Replace(value("cpu/cpu.cfs_quota_us"), "-1", "max", 1) + " " + value("cpu/cpu.cfs_period_us")
		say("cgroup v1 cpu.shares", value("cpu/cpu.shares"))
	}
	say("cgroup memory", memory)
	say("cgroup cpu", cpu)
	say("cgroup is writable", open("/sys/fs/cgroup/"+file, unix.O_WRONLY) == "ok")
}

// viewAttempts tries operations that need a right.
func viewAttempts() {
	socket := func(kind, protocol, port int) error {
		fd, err := unix.Socket(unix.AF_INET, kind, protocol)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return unix.Bind(fd, &unix.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}})
	}
	say("try raw socket", outcome(socket(unix.SOCK_RAW, unix.IPPROTO_ICMP, 0)))
	say("try ping socket", outcome(socket(unix.SOCK_DGRAM, unix.IPPROTO_ICMP, 0)))
	// Pods in the node's network share their ports.
	say("try low port", strings.Replace(outcome(socket(unix.SOCK_STREAM, 0, 80)), "EADDRINUSE", "ok", 1))
	say("try chroot", outcome(unix.Chroot("/")))
	say("try unshare", outcome(unix.Unshare(0))) // does nothing, but the default seccomp profile refuses it
	say("try touch /dev/null", outcome(unix.Utimes("/dev/null", nil)))
	say("try read process 1", open("/proc/1/environ", unix.O_RDONLY))
	dirs, _ := filepath.Glob("/v/*")
	for _, dir := range append(dirs, "/tmp") {
		path := dir + "/new"
		if err := os.WriteFile(path, nil, 0o666); err != nil {
			say("try create in "+dir, outcome(err))
			continue
		}
		var st unix.Stat_t
		check(unix.Stat(path, &st))
		say("try create in "+dir, fmt.Sprintf("%d:%d %o", st.Uid, st.Gid, st.Mode&0o7777))
		say("try chown in "+dir, outcome(os.Chown(path, 7, 7)))
		os.Remove(path)
	}
	say("try mknod", outcome(unix.Mknod("/tmp/null", unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3)))))
	os.Remove("/tmp/null")
}

package proc

import (
	"errors"
	"strconv"
	"strings"
	"time"
)

// Stat contains selected fields of /proc/PID/stat.
type Stat struct {
	PID, PPID, Session int
	// State is the state letter from proc_pid_stat(5), such as R, S, T or Z.
	State byte
	// Threads is the number of threads. It includes a main thread that has exited.
	Threads int
	// StartTime is in clock ticks since boot.
	StartTime uint64
	// CPU is the user and system time of the process.
	CPU time.Duration
	// WaitedCPU is the total CPU time of the process's descendants that have been reaped.
	WaitedCPU time.Duration
	// HasEnviron is true if the process has a nonempty environment. It is also true during execve,
	// when the new environment is not visible yet.
	HasEnviron bool
}

// Tick is the unit of times in /proc: USER_HZ is 100 on every architecture that Go runs on.
const Tick = 10 * time.Millisecond

// MainThreadExited reports whether the process appears as a zombie. Its other threads may still
// run.
func (s Stat) MainThreadExited() bool { return s.State == 'Z' || s.State == 'X' }

// Dead reports whether all threads of the process have exited.
func (s Stat) Dead() bool { return s.MainThreadExited() && s.Threads <= 1 }

// Stopped reports whether a signal or a debugger has suspended the process.
func (s Stat) Stopped() bool { return s.State == 'T' || s.State == 't' }

var errNoStat = errors.New("unexpected form of /proc/PID/stat")

// ReadStat reads /proc/PID/stat. The ID of a thread works too.
func ReadStat(pid int) (Stat, error) {
	text, err := ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return Stat{}, err
	}
	return parseStat(text)
}

// parseStat parses /proc/PID/stat. It splits fields after the last ')', because the process name
// may contain any character.
func parseStat(b string) (Stat, error) {
	open := strings.IndexByte(b, '(')
	end := strings.LastIndexByte(b, ')')
	if open < 1 || end < 0 || end+2 > len(b) {
		return Stat{}, errNoStat
	}
	pid, err := strconv.Atoi(strings.TrimSpace(b[:open]))
	f := strings.Fields(b[end+1:])
	if err != nil || len(f) < 20 {
		return Stat{}, errNoStat
	}
	s := Stat{PID: pid, State: f[0][0]}
	var e1, e2, e3, e4 error
	s.PPID, e1 = strconv.Atoi(f[1])
	s.Session, e2 = strconv.Atoi(f[3])
	s.StartTime, e3 = strconv.ParseUint(f[19], 10, 64)
	s.Threads, e4 = strconv.Atoi(f[17])
	if err := errors.Join(e1, e2, e3, e4); err != nil {
		return Stat{}, errNoStat
	}
	var ticks [4]int64 // utime, stime, cutime, cstime
	for i := range ticks {
		if ticks[i], err = strconv.ParseInt(f[11+i], 10, 64); err != nil {
			return Stat{}, errNoStat
		}
	}
	s.CPU = time.Duration(ticks[0]+ticks[1]) * Tick
	s.WaitedCPU = time.Duration(ticks[2]+ticks[3]) * Tick
	const (
		flags, codeStart, envStart, envEnd = 9 - 3, 26 - 3, 50 - 3, 51 - 3 // field numbers from proc_pid_stat(5); f starts at field 3

		exiting, kernelThread = 0x4, 0x200000 // PF_EXITING, PF_KTHREAD
	)
	if len(f) > envEnd && !s.MainThreadExited() {
		bits, err := strconv.ParseUint(f[flags], 10, 64)
		isLiveProgram := err == nil && bits&(exiting|kernelThread) == 0
		// During execve, the environment may wrongly appear empty. Detect that case: during execve,
		// the kernel reports 0 as the end address of the environment, or as the start address of
		// the code.
		inExecve := f[envEnd] == "0" || f[codeStart] == "0"
		mayHaveEnviron := inExecve || f[envStart] != f[envEnd]
		s.HasEnviron = isLiveProgram && mayHaveEnviron
	}
	return s, nil
}

// Stats returns the Stat of every process in /proc.
func Stats() []Stat {
	var all []Stat
	for _, pid := range PIDs() {
		if s, err := ReadStat(pid); err == nil {
			all = append(all, s)
		}
	}
	return all
}

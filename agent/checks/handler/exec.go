package handler

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxPlugins limits the plugins that run at a time. Other attempts wait before their timeout starts.
	maxPlugins = 32
	// nobody is the user and group of plugins if the agent runs as root.
	nobody = 65534
)

func compileExec(p *Probe) (runFunc, error) {
	command := cmp.Or(p.spec.Exec, &spec.ExecAction{}).Command
	if p.cfg.PluginDir == "" || len(command) == 0 || strings.Contains(command[0], "/") {
		return nil, errors.New("the command must be the name of a file in the agent's --check-plugins")
	}
	program, err := filepath.Abs(filepath.Join(p.cfg.PluginDir, command[0]))
	return func(a *attempt) error {
		cmd := exec.CommandContext(a.ctx, program)
		for _, arg := range command[1:] {
			cmd.Args = append(cmd.Args, strings.ReplaceAll(arg, "$(TARGET)", a.target.Host))
		}
		cmd.Dir = "/"
		cmd.Env = []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LC_ALL=C"}
		out := &firstBytes{}
		cmd.Stdout, cmd.Stderr = out, out
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if os.Geteuid() == 0 {
			cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		}
		killGroup := func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		cmd.Cancel = killGroup
		cmd.WaitDelay = stallAfter / 2
		if err := cmd.Start(); err != nil {
			return errored("start the plugin %s of --check-plugins: %v", command[0], cmp.Or(errors.Unwrap(err), err))
		}
		// The plugin has inherited the agent's protection from the OOM killer. The write fails only if the plugin has exited.
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte("1000"), 0)
		_ = cmd.Wait()  // the exit code says more
		_ = killGroup() // the plugin may have left processes behind
		return a.judgeExit(cmd.ProcessState, string(*out))
	}, err
}

// judgeExit follows the Monitoring Plugins' guidelines: the first line of the output is the text, and performance data follows a "|".
func (a *attempt) judgeExit(exit *os.ProcessState, output string) error {
	text, _, _ := strings.Cut(strings.TrimSpace(output), "\n")
	text, _, _ = strings.Cut(text, "|")
	a.passed = exit.String() + a.evidence(text)
	switch code := exit.ExitCode(); {
	case code == 0:
		return nil
	case code == 1:
		return warning(spec.CheckExit, "%s", a.passed)
	case code == 2:
		return failure(spec.CheckExit, "%s", a.passed)
	case a.ctx.Err() != nil:
		return a.explain("plugin", a.ctx.Err())
	}
	return errored("%s", a.passed)
}

// firstBytes keeps the beginning of a plugin's output.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), 1024-len(*b))]...)
	return len(p), nil
}

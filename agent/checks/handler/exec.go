package handler

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxPlugins limits how many plugins run at the same time. Further attempts wait, and their
	// timeout starts only after that wait.
	maxPlugins = 32
	// nobody is the ID of the user and group "nobody". Plugins run with this ID if the agent runs
	// as the root user.
	nobody = 65534
)

// crashReport matches what shells, Python, Perl and Go write to stderr if a program is broken or
// has wrong arguments. Such a program may exit with code 2. From a working plugin, that code means
// that the target is down, so the code alone is not enough.
var crashReport = regexp.MustCompile(`(?im)^usage\b|^traceback |^goroutine \d|\d: syntax error|unexpected EOF while|open file '|@INC`)

func compileExec(p *Probe) (runFunc, error) {
	command := cmp.Or(p.spec.Exec, &check.Exec{}).Command
	if p.cfg.PluginDir == "" || len(command) == 0 || strings.Contains(command[0], "/") {
		return nil, errors.New("the command must be the name of a file in the agent's --check-plugins")
	}
	environment, err := p.pluginEnvironment()
	if err != nil {
		return nil, err
	}
	program, err := filepath.Abs(filepath.Join(p.cfg.PluginDir, command[0]))
	return func(a *attempt) error {
		cmd := exec.CommandContext(a.ctx, program)
		for _, arg := range command[1:] {
			cmd.Args = append(cmd.Args, strings.ReplaceAll(arg, "$(TARGET)", a.target.Host))
		}
		cmd.Dir = "/"
		cmd.Env = environment
		stdout, stderr := &firstBytes{}, &lastBytes{}
		cmd.Stdout, cmd.Stderr = stdout, stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if os.Geteuid() == 0 {
			cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		}
		killGroup := func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		cmd.Cancel = killGroup
		cmd.WaitDelay = stallAfter / 2
		if err := cmd.Start(); err != nil {
			return errored("start the plugin %s of --check-plugins: %v", command[0], causeOf(err))
		}
		// The plugin has inherited the agent's protection from the OOM killer. Remove that
		// protection.
		// The write fails only if the plugin has already exited.
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte("1000"), 0)
		// The exit status decides, so the error of Wait is not needed.
		_ = cmd.Wait()
		// The plugin may have left processes behind.
		_ = killGroup()
		judge := a.judgePlugin
		if p.spec.Exec.ExitCodes == check.ExitCodesCommand {
			judge = a.judgeCommand
		}
		return judge(cmd.ProcessState, strings.TrimSpace(string(*stdout)), strings.TrimSpace(string(*stderr)))
	}, err
}

// pluginEnvironment returns the environment of the check's plugin. Validation has refused unsafe
// names, but the node applies the rule itself, as it does for the name of the plugin.
func (p *Probe) pluginEnvironment() ([]string, error) {
	environment := []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LC_ALL=C"}
	for _, variable := range p.spec.Env {
		if why := check.CheckPluginVariable(variable.Name); why != "" {
			return nil, fmt.Errorf("env %s: %s", variable.Name, why)
		}
		value := p.env[variable.Name]
		if strings.Contains(value, "\x00") {
			return nil, fmt.Errorf("env %s: the value has a zero byte, which an environment can't have", variable.Name)
		}
		environment = append(environment, variable.Name+"="+value)
	}
	return environment, nil
}

// causeOf returns the error that err wraps, or err itself if it wraps none.
func causeOf(err error) error {
	if cause := errors.Unwrap(err); cause != nil {
		return cause
	}
	return err
}

// judgeCommand converts the exit status of an ordinary command to the attempt's result. As in a
// pod's probe, the output decides nothing. The message is the first line of stdout, or else the
// last line of stderr.
func (a *attempt) judgeCommand(exit *os.ProcessState, stdout, stderr string) error {
	text, _, _ := strings.Cut(stdout, "\n")
	if stdout == "" {
		text = lastLine(stderr)
	}
	a.passed = exit.String() + a.evidence(text)
	switch {
	case exit.Success():
		return nil
	case !exit.Exited() && a.ctx.Err() != nil:
		return a.explain("command", a.ctx.Err())
	}
	return failure(check.ReasonExit, "%s", a.passed)
}

func lastLine(text string) string { return text[strings.LastIndex(text, "\n")+1:] }

// judgePlugin converts a plugin's exit code and output to the attempt's result. As in the
// Monitoring Plugins' guidelines, the message is the first line of stdout, up to the "|" that
// starts the performance data. If stdout is empty, the message is the last line of stderr, because
// a traceback names its cause there.
func (a *attempt) judgePlugin(exit *os.ProcessState, stdout, stderr string) error {
	text, _, _ := strings.Cut(stdout, "\n")
	text, _, _ = strings.Cut(text, "|")
	code := exit.ExitCode()
	crashed := false
	switch code {
	case 1:
		// Code 1 means a warning, but most languages also exit with it after an uncaught exception.
		reportsCrash := crashReport.MatchString(stderr) && !strings.Contains(stdout, "WARN")
		crashed = stdout == "" || reportsCrash
	case 2:
		crashed = stdout == "" && crashReport.MatchString(stderr)
	}
	if crashed || stdout == "" {
		text = lastLine(stderr)
	}
	a.passed = exit.String() + a.evidence(text)
	switch {
	case crashed:
		return errored("the plugin gave no result: %s", a.passed)
	case code == 0:
		return nil
	case code == 1:
		return warning(check.ReasonExit, "%s", a.passed)
	case code == 2:
		return failure(check.ReasonExit, "%s", a.passed)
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

// lastBytes keeps the last 16 KiB of a plugin's stderr.
type lastBytes []byte

func (b *lastBytes) Write(p []byte) (int, error) {
	all := append(*b, p...)
	*b = all[max(0, len(all)-16<<10):]
	return len(p), nil
}

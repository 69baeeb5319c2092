// Package cli is the base of all muster commands: the process environment ([Env]), the root command
// ([NewRoot], [Run]), the choice of a cluster ([ConfigFlags]), and the conversion of errors into
// exit statuses (errors.go).
//
// Commands write results to stdout and everything else to stderr. The exit status is 0 for success,
// 1 for a failure and 2 for an invalid command line.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/version"
)

// Env is the process environment of a command. Tests replace it to run commands in-process.
type Env struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Getenv         func(string) string
	Environ        func() []string
	// Exec re-executes the program with one more environment variable, NAME=VALUE. It returns only
	// on failure. It is nil in tests.
	Exec func(variable string) error
}

// ProcessEnv returns the environment of the current process.
func ProcessEnv() Env {
	return Env{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Environ: os.Environ, Exec: reexec}
}

func reexec(variable string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return syscall.Exec(program, os.Args, append(os.Environ(), variable))
}

// UnderSystemd reports whether systemd started the process as a service.
func (e Env) UnderSystemd() bool { return e.Getenv("NOTIFY_SOCKET") != "" }

// GroupServers is the section of "muster --help" with the servers. Under systemd, these commands
// exit with ExitConfig after a usage error.
const GroupServers = "Run a server"

// InGroup assigns the commands to a section of "muster --help" and returns them.
func InGroup(group string, commands ...*cobra.Command) []*cobra.Command {
	for _, c := range commands {
		c.GroupID = group
	}
	return commands
}

// NewRoot returns the "muster" command with the given subcommands.
func NewRoot(commands ...*cobra.Command) *cobra.Command {
	root := Parent("muster", "Probe your services, and move them off dead machines", commands...)
	root.Long = `muster is a distributed probing service. Agents on several machines check your services, and the coordinator alerts
when a quorum of them agrees. It also runs and probes pods, which leave a dead machine within seconds.

To get started, run "muster dev". In another terminal, run "muster create check NAME URL" or "muster apply -f FILE".
For a cluster of real machines, start with "muster init".`
	root.Version = version.Version
	// Declare the flag here, because cobra's own would also take -v.
	root.Flags().Bool("version", false, `print the version of this program; "muster version" also shows the cluster's`)
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		// For "muster aply -f x", cobra reports the unknown flag -f. The real mistake is the
		// misspelled command, so report that.
		if cmd.HasSubCommands() {
			if unknown := UnknownCommand(cmd, cmd.Flags().Args()); unknown != nil {
				return Usage(unknown)
			}
		}
		return Usage(err)
	})
	printUsage := root.UsageFunc()
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		HideBoolValues(cmd.LocalFlags())
		HideBoolValues(cmd.InheritedFlags())
		return printUsage(cmd)
	})
	wrapArgsErrors(root)
	return root
}

// Run executes the command that args select, prints its error, and returns the exit status.
func Run(ctx context.Context, root *cobra.Command, args []string, env Env) int {
	root.SetArgs(args)
	root.SetIn(env.Stdin)
	root.SetOut(env.Stdout)
	root.SetErr(env.Stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return 0
	}
	if code, ok := errors.AsType[ExitCode](err); ok {
		return int(code)
	}
	switch _, usage := errors.AsType[validation.SettingError](err); {
	case errors.Is(err, ErrReported):
	case usage:
		see := ": see"
		if strings.HasSuffix(err.Error(), "?") {
			see = " See"
		}
		fmt.Fprintf(env.Stderr, "%v%s %q\n", err, see, cmd.CommandPath()+" --help")
		if cmd.GroupID == GroupServers && env.UnderSystemd() {
			return ExitConfig
		}
		return ExitUsage
	case ctx.Err() == nil:
		// After Ctrl-C, most commands fail with an error about the canceled context. Such an error
		// is expected, so it is not printed.
		fmt.Fprintln(env.Stderr, apicall.Explain(err))
	}
	return ExitFailed
}

// wrapArgsErrors turns the argument validation errors of cmd and its subcommands into usage errors.
func wrapArgsErrors(cmd *cobra.Command) {
	if check := cmd.Args; check != nil {
		cmd.Args = func(c *cobra.Command, args []string) error { return Usage(check(c, args)) }
	}
	for _, c := range cmd.Commands() {
		wrapArgsErrors(c)
	}
}

// UnknownCommand is a [cobra.PositionalArgs] that rejects any argument and suggests similar
// subcommands.
func UnknownCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	msg := fmt.Sprintf("unknown command %q for %q", args[0], cmd.CommandPath())
	cmd.SuggestionsMinimumDistance = 2
	if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
		msg += fmt.Sprintf(` (did you mean "%s"?)`, strings.Join(near, `" or "`))
	}
	return errors.New(msg)
}

// Parent returns a command that only groups subcommands. If it is run without a subcommand, it
// prints its help and fails with a usage error.
func Parent(use, short string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short, Args: UnknownCommand, RunE: func(cmd *cobra.Command, _ []string) error {
		cmd.SetOut(cmd.ErrOrStderr())
		if err := cmd.Help(); err != nil {
			return err
		}
		return Usagef("a command is missing")
	}}
	c.AddCommand(commands...)
	return c
}

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/model/validation"
)

// Exit statuses.
const (
	ExitFailed = 1
	ExitUsage  = 2
	// ExitConfig (EX_CONFIG) means that a server's settings are invalid or its data needs repair.
	// On this status, systemd does not restart the server. Status 2 cannot be used for this,
	// because a Go panic also exits with 2.
	ExitConfig = 78
)

// ExitCode is an error that makes [Run] return this exit status without printing a message.
type ExitCode int

func (e ExitCode) Error() string { return fmt.Sprintf("command ended with exit code %d", int(e)) }

// ErrReported is returned by a command that failed and has already printed the reason.
var ErrReported = errors.New("reported")

// ReportIfInterrupted is for errors that the user must see even after Ctrl-C, such as a failed
// cleanup. [Run] does not print errors after Ctrl-C. So if ctx is canceled and err has another
// cause, ReportIfInterrupted prints err and returns [ErrReported]. Otherwise it returns err.
func ReportIfInterrupted(ctx context.Context, stderr io.Writer, err error) error {
	if err == nil || ctx.Err() == nil || errors.Is(err, context.Canceled) {
		return err
	}
	fmt.Fprintln(stderr, apicall.Explain(err))
	return ErrReported
}

// Usage marks err as a mistake in the command line, so that [Run] points to --help and returns
// [ExitUsage]. Usage(nil) is nil.
func Usage(err error) error { return validation.BadSetting(err) }

// Usagef is like [Usage] with a formatted message.
func Usagef(format string, args ...any) error { return Usage(fmt.Errorf(format, args...)) }

// ReportedIf returns [ErrReported] if failed is true, and otherwise nil.
func ReportedIf(failed bool) error {
	if failed {
		return ErrReported
	}
	return nil
}

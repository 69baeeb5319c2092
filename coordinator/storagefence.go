package coordinator

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// storageFence returns the function for leader.Deps.FenceStorage. That function runs the admin's
// program, which revokes a lost node's access to the shared directory. storageFence returns nil if
// the parameter program is empty.
func storageFence(program string) func(ctx context.Context, node, address string) error {
	if program == "" {
		return nil
	}
	return func(ctx context.Context, node, address string) error {
		var output firstBytes
		cmd := exec.CommandContext(ctx, program, node, address)
		cmd.Stdout = &output
		cmd.Stderr = &output
		cmd.WaitDelay = time.Second
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		if err := cmd.Run(); err != nil && (cmd.ProcessState == nil || !cmd.ProcessState.Success()) {
			return fmt.Errorf("%w: %s", err, strings.ToValidUTF8(strings.TrimSpace(string(output)), ""))
		}
		return nil
	}
}

// firstBytes is a writer that keeps the first 512 bytes of a program's output. If the program
// fails, an event shows these bytes.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), 512-len(*b))]...)
	return len(p), nil
}

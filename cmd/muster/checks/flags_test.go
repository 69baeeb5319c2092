package checks

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
)

func TestFlagThatWouldBeMisreadIsRefusedByName(t *testing.T) {
	for _, c := range []struct {
		command    func(*command.Options) *cobra.Command
		args, want string
	}{
		{CreateCommand, "--status=200,0404", "--status"},
		{CreateCommand, "--nodes=010", "--nodes"},
		{CreateCommand, "--receiver=", "--receiver"},
		{CreateCommand, "--nameserver=", "--nameserver"},
		{CreateCommand, "--ping-method=", "--ping-method"},
		{CreateCommand, "--schedule=@daily --schedule=@weekly", "--schedule"},
		{CreateCommand, "--status=200,301 --status=404 --receiver=a --receiver=b", ""},
		{CreateNoticeCommand, "--schedule=", "--schedule"},
		{CreateNoticeCommand, "-l team=shop -l env=test", "--selector"},
		{PauseCommand, "-l team=shop -l env=test", "--selector"},
	} {
		err := c.command(&command.Options{}).ParseFlags(strings.Fields(c.args))
		if (err != nil) != (c.want != "") {
			t.Errorf("%s: got %v", c.args, err)
		} else if err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v does not name %s", c.args, err, c.want)
		}
	}
}

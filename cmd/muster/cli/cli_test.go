package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestNoColonFollowsAQuestionInAUsageError(t *testing.T) {
	join := &cobra.Command{Use: "join", RunE: func(*cobra.Command, []string) error { return Usagef("was it cut off?") }}
	var out strings.Builder
	Run(t.Context(), NewRoot(join), []string{"join"}, Env{Stderr: &out})
	if got := out.String(); got != `was it cut off? See "muster join --help"`+"\n" {
		t.Errorf("got %q", got)
	}
}

package integrations

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/integrations/convert"
	"github.com/musterhq/muster/internal/apicall/object"
)

// ConvertCommand returns "muster convert".
func ConvertCommand(env cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "convert (--from gatus FILE | --from blackbox MODULES TARGETS)", Short: "Translate Gatus or blackbox_exporter files to checks",
		Long: `Print Checks, Secrets with their credentials, and Notices for maintenance windows.
TARGETS is a Prometheus configuration, or Probe objects of its operator. The files of file_sd_configs are read once;
"muster discover file" follows them.
If something can't be translated, the command names it on stderr and exits with status 1. A check whose verdict could
change is left out, and the others are printed.`,
		Example: "  muster convert --from gatus config.yaml | muster apply -f -\n  muster convert --from blackbox blackbox.yml prometheus.yml",
	}
	from := cmd.Flags().String("from", "", "the tool that the files are for: gatus or blackbox")
	cmd.RunE = func(_ *cobra.Command, files []string) error {
		isGatus := *from == "gatus" && len(files) == 1
		isBlackbox := *from == "blackbox" && len(files) == 2
		if !isGatus && !isBlackbox {
			return cli.Usagef("want --from gatus FILE, or --from blackbox MODULES TARGETS")
		}
		manifests, problems, hints := convert.Files(*from, files, object.ReadFile, env.Getenv)
		_, err := fmt.Fprint(env.Stdout, manifests)
		fmt.Fprint(env.Stderr, problems, hints)
		if err != nil {
			return err
		}
		return cli.ReportedIf(problems != "")
	}
	return cmd
}

package integrations

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/cmd/muster/cli"
)

func TestEachFlagOfDiscoverReachesItsSetting(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("a.yml", []byte("[{targets: [a:1]}, {targets: [no-port], labels: {__param_module: other}}]"), 0o600); err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]struct {
		status int
		text   string
	}{
		"file a.yml":                                           {cli.ExitFailed, "tcp://a:1"},
		"file a.yml --module=http_2xx -n shop":                 {0, "namespace: shop"},
		"file a.yml --scheme=https --module=other":             {0, "https://no-port"},
		"file a.yml --name=a.b":                                {cli.ExitUsage, "--name"},
		"file a.yml --template=missing":                        {cli.ExitUsage, "--template"},
		"file a.yml --host-suffix=.":                           {cli.ExitUsage, "--host-suffix"},
		"file a.yml --interval=0":                              {cli.ExitUsage, "--interval"},
		"file a.yml --max-checks=0":                            {cli.ExitUsage, "--max-checks"},
		"file a.yml --prune-after=-1s":                         {cli.ExitUsage, "--prune-after"},
		"file a.yml --heartbeat=a":                             {cli.ExitUsage, "--heartbeat"},
		"http http://a.test http://b.test":                     {cli.ExitUsage, "one URL"},
		"http http://a.test --scheme=ftp":                      {cli.ExitUsage, "--scheme"},
		"http http://127.0.0.1:1 --authorization-file=missing": {cli.ExitFailed, "--authorization-file"},
		"kubernetes --kinds=gateway":                           {cli.ExitUsage, "--kinds"},
		"kubernetes --kube-namespace=a.b":                      {cli.ExitUsage, "--kube-namespace"},
		"kubernetes --listener-port=1":                         {cli.ExitUsage, "--listener-port"},
		"kubernetes --kubeconfig=missing":                      {cli.ExitUsage, "missing"},
	} {
		var out strings.Builder
		env := cli.Env{Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }, Environ: func() []string { return nil }}
		words := slices.Insert(strings.Fields("discover "+args), 2, "--name=s", "--dry-run")
		status := cli.Run(t.Context(), cli.NewRoot(DiscoverCommand(env)), words, env)
		if status != want.status || !strings.Contains(out.String(), want.text) {
			t.Errorf("%s: got the status %d, want %d and %q in:\n%s", args, status, want.status, want.text, &out)
		}
	}
}

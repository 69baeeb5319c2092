package objects

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestMain(m *testing.M) {
	time.Local = time.UTC // makes golden files independent of the time zone
	testscript.Main(m, map[string]func(){
		"muster": func() { os.Exit(Main(context.Background(), os.Args[1:], cli.ProcessEnv())) },
	})
}

// TestScripts runs the client commands as processes. Each script has a separate cluster.
func TestScripts(t *testing.T) {
	testenv.Slow(t, "starts a process for each command")
	testscript.Run(t, testscript.Params{
		Dir: filepath.Join("testdata", "script"),
		Setup: func(e *testscript.Env) error {
			tb := e.T().(testing.TB)
			conf := clientconfig.Config{Contexts: []clientconfig.Context{aCluster(tb).target}}
			path := filepath.Join(e.WorkDir, "client.yaml")
			e.Setenv("MUSTER_CONFIG", path)
			e.Setenv("HOME", "/nowhere")
			return conf.Save(path)
		},
	})
}

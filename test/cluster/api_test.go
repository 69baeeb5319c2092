package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The examples of apiReference continue those of apiGuide.
const (
	apiGuide     = "docs/guides/query-the-api.md"
	apiReference = "docs/reference/api.md"
)

// apiExamples returns the commands of both pages. Those with curl come first.
func apiExamples(t *testing.T, port string) (withCurl, withGRPC []example) {
	all := append(readExamples(t, apiGuide, port), readExamples(t, apiReference, port)...)
	second := slices.IndexFunc(all, func(e example) bool { return strings.HasPrefix(e.command, "export MUSTER=") })
	return all[:second], all[second:]
}

func TestAPIExamplesPrintWhatThePageShows(t *testing.T) {
	Binary(t)
	t.Parallel()
	source, err := filepath.Abs(root())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(source, "go.mod")); err != nil {
		t.Skip("the examples need the source, but make soak SUITE=user copies only the documents")
	}
	s := newShell(t, "8080")
	s.run("ln -s /usr/bin/python3 bin/python3") // Debian's Python, even if another one is first in PATH
	if !s.installed("command -v grpcurl && command -v protoc && command -v grpc_python_plugin && python3 -c 'import grpc, google.protobuf'") {
		t.Skip("grpcurl, protoc or Python's gRPC is not installed: run make ci STAGE=tools")
	}
	for _, name := range []string{"GOCACHE", "GOMODCACHE", "GOFLAGS", "CGO_ENABLED"} {
		value, err := exec.CommandContext(t.Context(), "go", "env", name).Output()
		if err != nil {
			t.Fatal(err)
		}
		s.env = append(s.env, name+"="+strings.TrimSpace(string(value)))
	}
	s.env = append(s.env, "GOPROXY=off")
	s.run("go telemetry off") // its background process would write to HOME while the test removes it
	local := strings.NewReplacer("127.0.0.1:7700", s.startDev("muster dev"), "~/muster", source)

	pages := repoFile(t, apiGuide) + repoFile(t, apiReference)
	for _, block := range regexp.MustCompile("(?s)```(\\w*)\n(.*?)```").FindAllStringSubmatch(pages, -1) {
		language, code := block[1], block[2]
		if language == "console" || language == "sh" && strings.Contains(code, " install ") { // an installation needs a network
			continue
		}
		name := regexp.MustCompile(`^(?://|#) (\w+\.(?:go|py))\n`).FindStringSubmatch(code)
		if name == nil || name[1] != "connect.py" && !regexp.MustCompile(`\n\$ (go run|python3) `+name[1]).MatchString(pages) {
			t.Fatalf("no command runs this example:\n%s", code)
		}
		if err := os.WriteFile(filepath.Join(s.dir, name[1]), []byte(local.Replace(code)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	aliases := ""
	_, withGRPC := apiExamples(t, s.port)
	for _, e := range withGRPC {
		switch line := local.Replace(e.command); {
		case strings.HasPrefix(line, "alias "):
			aliases += line + "\n"
		case strings.HasPrefix(line, "export "), strings.HasPrefix(line, "go mod init"): // the page omits go's advice on standard error
			s.run(line)
		case strings.HasPrefix(line, "sleep"): // the next command is retried instead
		case strings.HasPrefix(line, "muster get"):
			s.eventually("this output:\n"+e.output, func() bool { return shows(s.run(line), e.output) })
		case line == "go mod tidy": // this needs a network, so take muster's own requirements instead
			s.run("sed 1,3d $MUSTER/go.mod >>go.mod && cp $MUSTER/go.sum . && go mod edit -require github.com/musterhq/muster@v0.0.0")
		default:
			e.command = "exec 2>&1\n" + aliases + line
			s.check(e)
		}
	}
}

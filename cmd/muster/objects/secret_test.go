package objects

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The rules for keys, commas, hidden files and links are those of kubectl 1.32.
func TestCreateSecretReadsLiteralsFilesAndDirectories(t *testing.T) {
	s, dir := realShell(t), t.TempDir()
	file := filepath.Join(dir, "a.txt")
	for _, err := range []error{
		os.WriteFile(file, []byte("pw\n"), 0o600), os.WriteFile(filepath.Join(dir, ".hidden"), []byte{0xff}, 0o600),
		os.Symlink(file, filepath.Join(dir, "link")), os.Mkdir(filepath.Join(dir, "sub"), 0o700),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	create := "create secret generic db -n shop --from-literal b=c=d,e --from-literal empty= --from-file " + dir + ",key=" + dir + "/link"
	const data = `(?m)^data:\n  .hidden: /w==\n  a.txt: cHcK\n  b: Yz1kLGU=\n  empty: ""\n  key: cHcK\nkind: Secret`
	const warnings = `.*"a.txt" ends with a newline.*\n.*"key" ends with a newline.*\nexit 0$`
	s.shows(create+" --dry-run -o yaml", data)
	s.shows(create+" --dry-run=server", `^secret/db created \(server dry run\)\n`+warnings)
	s.shows(create+" --dry-run=client -o name", `^secret/db\n`+warnings)
	s.shows(create+" --label team=shop", `^secret/db created\n`+warnings)
	s.shows("get secret -l team=shop -n shop -o name", "^secret/db\n")
	s.shows("get secret db -n shop -o yaml", data)

	for flags, want := range map[string]string{
		"db -n shop":               "exists",
		"a --from-literal hunter2": "want KEY=VALUE",
		"a --from-literal a.txt=hunter2 --from-file " + file: `"a.txt" is given twice`,
		"a --from-literal a/b=hunter2 --dry-run":             "data[a/b]",
		"a --from-file key=" + dir:                           "a directory can't have a key",
		"a --from-file key=":                                 "want FILE",
		"a --from-file " + dir + "/missing":                  "no such file",
		"a --from-file /dev/zero":                            "more than",
	} {
		r := s.run(strings.Fields("create secret generic " + flags)...)
		if r.status == 0 || !strings.Contains(r.stderr, want) || strings.Contains(r.stderr, "hunter2") {
			t.Errorf("%s: got %+v, want %q", flags, r, want)
		}
	}
}

func TestApplyWarnsOnceAboutALiteralPassword(t *testing.T) {
	const check = `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {targets: ["http://a/"],
  env: [{name: PASSWORD, value: hunter2}]}}`
	r := realShell(t).runWith(check, "apply", "-f", "-")
	if r.status != 0 || strings.Count(r.stderr, "spec.env[0].value: looks like a password") != 1 || strings.Contains(r.stderr, "hunter2") {
		t.Errorf("got %+v", r)
	}
}

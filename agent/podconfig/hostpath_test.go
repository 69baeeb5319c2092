package podconfig

import (
	"errors"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// mounting returns a pod with an image that mounts a hostPath.
func mounting(path, kind string) *spec.Pod {
	p := pod("a")
	p.Spec.Containers[0].Image = "app"
	p.Spec.Volumes = []spec.Volume{{Name: "v", HostPath: path, HostPathType: kind}}
	p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: "/data"}}
	return p
}

// tree creates directories ("dir/"), links ("name -> target") and files in a new directory. In a
// target, @ stands for that directory.
func tree(t *testing.T, names ...string) string {
	t.Helper()
	dir, _ := resolve(t.TempDir())
	for _, name := range names {
		var err error
		switch from, to, isLink := strings.Cut(name, " -> "); {
		case isLink:
			err = os.Symlink(strings.ReplaceAll(to, "@", dir), dir+"/"+from)
		case strings.HasSuffix(name, "/"):
			err = os.MkdirAll(dir+"/"+name, 0o755)
		default:
			err = os.WriteFile(dir+"/"+name, nil, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestHostPathResolvesOnlyToAllowedPaths(t *testing.T) {
	dir := tree(t, "etc/", "zones/", "srv/sub/", "private/", "zones/utc", "etc/file", "etc/localtime -> @/zones/utc", "data -> srv",
		"srv/in -> @/srv/sub", "srv/out -> ../private", "srv/dangling -> sub/made", "srv/away -> @/private/new", "srv/loop -> loop",
		"hop -> srv/out")
	socket, err := net.Listen("unix", dir+"/s")
	if err := errors.Join(err, os.Chmod(dir+"/srv", 0o777)); err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	for _, tt := range []struct{ allow, path, kind, source, within, refused string }{
		{allow: "srv", path: "srv/new/dir", source: "srv/new/dir", within: "srv"},
		{allow: "srv", path: "srv//./sub/", kind: "Directory", source: "srv/sub", within: "srv"},
		{allow: "srv srv/sub", path: "srv/sub", source: "srv/sub", within: "srv"},
		{allow: "missing/entry", path: "missing/entry", kind: "DirectoryOrCreate", source: "missing/entry"},
		{allow: "absent", path: "absent/dir", source: "absent/dir", within: "absent"},
		{allow: "etc/file", path: "etc/file", kind: "File", source: "etc/file"},
		{allow: "etc/new", path: "etc/new", kind: "FileOrCreate", source: "etc/new"},
		{allow: "srv", path: "srv/no/parent", kind: "FileOrCreate", refused: "srv/no on the node"},
		{allow: "srv", path: "srv/none", kind: "Socket", refused: "no such file"},
		{allow: "s", path: "s", kind: "Socket", source: "s"},
		{allow: "etc/localtime", path: "etc/localtime", source: "zones/utc"},
		{allow: "etc zones", path: "etc/localtime", kind: "File", source: "zones/utc", within: "zones"},
		{allow: "etc", path: "etc/localtime", refused: "leads to " + dir + "/zones/utc"},
		{allow: "data", path: "data/in", source: "srv/sub", within: "srv"},
		{allow: "srv", path: "srv/dangling", source: "srv/sub/made", within: "srv"},
		{allow: "srv", path: "srv/out", refused: "leads to"},
		{allow: "srv", path: "srv/away", refused: "leads to"},
		{allow: "srv", path: "srv/loop", refused: "too many levels"},
		// A pod that mounts srv could have made the link out.
		{allow: "srv srv/out", path: "srv/out", refused: "leads to"},
		{allow: "srv srv/out", path: "private", refused: "not allowed"},
		{allow: "srv hop", path: "hop", refused: "leads to"},
	} {
		cfg, refused := configOf(t, mounting(dir+"/"+tt.path, tt.kind), func(b *Builder) {
			for entry := range strings.FieldsSeq(tt.allow) {
				b.Node.HostPathAllow = append(b.Node.HostPathAllow, dir+"/"+entry)
			}
		})
		if refused != "" || tt.refused != "" {
			if tt.refused == "" || !strings.Contains(refused, tt.refused) {
				t.Errorf("%+v: refused with %q", tt, refused)
			}
			continue
		}
		m := cfg.Mounts[0]
		if _, err := os.Stat(m.Source); err != nil || m.Source != dir+"/"+tt.source || strings.TrimPrefix(m.Within, dir+"/") != tt.within {
			t.Errorf("%+v: got %+v, %v", tt, m, err)
		}
	}
	if made, _ := os.ReadDir(dir + "/private"); len(made) > 0 {
		t.Errorf("created %v outside the allowed paths", made)
	}
}

func TestMissingHostPathWithoutATypeIsCreatedOnAPrivilegedNode(t *testing.T) {
	path := t.TempDir() + "/a/b"
	_, refused := configOf(t, mounting(path, ""), func(b *Builder) { b.Node.AllowPrivileged = true })
	if info, err := os.Stat(path); refused != "" || err != nil || !info.IsDir() {
		t.Errorf("refused with %q; %v", refused, err)
	}
}

func TestLinkThatOnlyRootCanChangeIsAnEntryInsideAnotherEntry(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "the directory must belong to root")
	}
	dir := tree(t, "etc/", "utc", "etc/localtime -> ../utc")
	allow := func(b *Builder) { b.Node.HostPathAllow = []string{dir + "/etc", dir + "/etc/localtime"} }
	if _, refused := configOf(t, mounting(dir+"/etc/localtime", ""), allow); refused != "" {
		t.Error(refused)
	}
}

func TestWarningNamesTheOwnerOfAHostPathAndTheRemedy(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "chown needs root")
	}
	const root = container.FirstMappedID
	for name, tt := range map[string]struct {
		uid, gid      int
		mode          os.FileMode
		user          int64
		groups        []int64
		readOnly      bool
		privileged    bool
		warning, hint string
	}{
		"sudo mkdir": {mode: 0o755, warning: `can't write to volume "v" from its user namespace: DIR belongs to root (owner 0:0, mode 0755) ` +
			`on the node. If the container only reads, set readOnly: true. ` +
			`If the path is meant for this pod and is no part of the system, run "chown 2000000000:2000000000 DIR" on the node`},
		"another user":               {mode: 0o775, user: 999, warning: `"chown 999:2000000000 DIR"`},
		"created by muster":          {uid: root, gid: root, mode: 0o755, user: 999, warning: "DIR belongs to the pods' root"},
		"the same, read-only":        {uid: root, gid: root, mode: 0o755, user: 999, readOnly: true},
		"only the group is root":     {uid: 1000, mode: 0o755, warning: "belongs to user 1000"},
		"an owner above the range":   {uid: 70000, mode: 0o777, warning: "belongs to user 70000"},
		"another group":              {gid: 50, mode: 0o770, warning: `add 50 to supplementalGroups, or run "chown`},
		"private":                    {mode: 0o700, readOnly: true, warning: "can't read"},
		"writable for all":           {mode: 0o777, hint: "chown 2000000000:2000000000 DIR"},
		"read-only":                  {mode: 0o755, readOnly: true},
		"privileged node":            {mode: 0o755, privileged: true},
		"after the remedy":           {uid: root, gid: root, mode: 0o700},
		"a user of the namespace":    {uid: 999, gid: 999, mode: 0o700},
		"the user's own":             {uid: 999, mode: 0o700, user: 999},
		"writable for a pod's group": {gid: 50, mode: 0o770, user: 999, groups: []int64{50}},
	} {
		dir := tree(t)
		if err := errors.Join(os.Chown(dir, tt.uid, tt.gid), os.Chmod(dir, tt.mode)); err != nil {
			t.Fatal(err)
		}
		p := mounting(dir, "")
		p.Spec.Security = spec.PodSecurity{RunAsUser: &tt.user, SupplementalGroups: tt.groups}
		p.Spec.Containers[0].Mounts[0].ReadOnly = tt.readOnly
		var builder *Builder
		cfg, refused := configOf(t, p, func(b *Builder) {
			builder = b
			b.RunsImages = true
			b.Node.HostPathAllow = []string{dir}
			b.Node.AllowPrivileged = tt.privileged
		})
		warning := refused
		for _, e := range builder.Warnings(p, &p.Spec.Containers[0], nil, &cfg) {
			warning += e.Message
		}
		for _, text := range [][2]string{{warning, tt.warning}, {builder.FailureHint(p, &cfg), tt.hint}} {
			if got, want := strings.ReplaceAll(text[0], dir, "DIR"), text[1]; !strings.Contains(got, want) || want == "" && got != "" {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
		}
		if st := new(syscall.Stat_t); syscall.Stat(dir, st) != nil || int(st.Uid) != tt.uid {
			t.Errorf("%s: the owner has changed to %d", name, st.Uid)
		}
	}
}

func TestWarningUnderANonRootAgentNamesItsUser(t *testing.T) {
	b := &Builder{Node: Node{Isolation: container.IsolationUser}}
	p := mounting("/usr", "")
	got := b.Warnings(p, &p.Spec.Containers[0], nil, &container.ContainerConfig{Mounts: []container.Mount{{Source: "/usr"}}})
	if denied := len(got) == 1 && strings.Contains(got[0].Message, "/usr belongs to root"); denied != (os.Geteuid() != 0) {
		t.Errorf("user %d gets %v", os.Geteuid(), got)
	}
}

func TestSocketOfRootGetsAWarningEvenIfItIsReadOnly(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "the socket must belong to root")
	}
	path := tree(t) + "/s"
	socket, err := net.Listen("unix", path)
	if err := errors.Join(err, os.Chmod(path, 0o755)); err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	p, b := mounting(path, "Socket"), &Builder{Node: Node{Isolation: container.IsolationFull}, RunsImages: true}
	cfg := &container.ContainerConfig{Image: "app", Mounts: []container.Mount{{Source: path, ReadOnly: true}}}
	if got := b.Warnings(p, &p.Spec.Containers[0], nil, cfg); len(got) != 1 || !strings.Contains(got[0].Message, "can't connect to") {
		t.Errorf("got %v", got)
	}
}

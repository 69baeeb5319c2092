package podconfig

import (
	"cmp"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAWarningNamesTheDataInAClaimThatTheContainerCannotUse(t *testing.T) {
	owner, group := cmp.Or(os.Geteuid(), 999), cmp.Or(os.Getegid(), 999)
	other := owner + 1
	for name, tt := range map[string]struct {
		cfg           container.ContainerConfig
		mode          os.FileMode
		readOnly      bool
		subPath, want string
	}{
		"the owner":                {cfg: container.ContainerConfig{UID: owner}, mode: 0o500},
		"root":                     {mode: 0o700},
		"another user":             {cfg: container.ContainerConfig{UID: other}, mode: 0o755, want: "write to"},
		"in a user namespace":      {cfg: container.ContainerConfig{UID: other, Image: "app"}, mode: 0o755, want: "write to"},
		"through a subPath":        {cfg: container.ContainerConfig{UID: other}, mode: 0o755, subPath: "db", want: "write to"},
		"a backup":                 {cfg: container.ContainerConfig{UID: other}, mode: 0o755, readOnly: true},
		"a backup of private data": {cfg: container.ContainerConfig{UID: other}, mode: 0o700, readOnly: true, want: "read"},
		"with fsGroup":             {cfg: container.ContainerConfig{UID: other, Groups: []int{group}}, mode: 0o770},
		"with runAsGroup":          {cfg: container.ContainerConfig{UID: other, GID: group}, mode: 0o770},
	} {
		dir := tree(t, "db/")
		if err := errors.Join(os.Chmod(dir, 0o777), os.Chown(dir+"/db", owner, group), os.Chmod(dir+"/db", tt.mode)); err != nil {
			t.Fatal(err)
		}
		b := &Builder{Node: Node{Name: "n1", Isolation: container.IsolationFull}, RunsImages: true}
		p := mounting(dir, "")
		tt.cfg.Mounts = []container.Mount{{Source: dir, Claim: true, ReadOnly: tt.readOnly, SubPath: tt.subPath}}
		got := b.Warnings(p, &p.Spec.Containers[0], nil, &tt.cfg)
		if (len(got) > 0) != (tt.want != "") {
			t.Errorf("%s: got %v, want %q", name, got, tt.want)
		}
		for _, e := range got {
			for _, part := range []string{spec.ReasonClaimDenied, "can't " + tt.want, dir + "/db", "node n1"} {
				if !strings.Contains(e.Reason+e.Message, part) {
					t.Errorf("%s: %q lacks %q", name, e.Message, part)
				}
			}
		}
	}
}

package podconfig

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestAMemoryVolumeIsNoLargerThanThePodsMemoryLimit(t *testing.T) {
	for _, c := range []struct {
		dir         spec.EmptyDir
		limit, want int64
	}{
		{spec.EmptyDir{Memory: true}, 100, 100},
		{spec.EmptyDir{Memory: true, SizeLimit: 200}, 100, 100},
		{spec.EmptyDir{Memory: true, SizeLimit: 50}, 100, 50},
		{spec.EmptyDir{Memory: true, SizeLimit: 50}, 0, 50},
		{spec.EmptyDir{}, 100, 0},
		{spec.EmptyDir{Memory: true}, 0, 500}, // half of the node
	} {
		p := &spec.Pod{Spec: &spec.PodSpec{Volumes: []spec.Volume{{Name: "v", EmptyDir: &c.dir}}, Containers: []spec.Container{{Name: "c"}}}}
		p.Spec.Containers[0].Resources.Limits.MemoryBytes = c.limit
		if got := (&Builder{Node: Node{Allocatable: spec.ResourceList{MemoryBytes: 1000}}}).volumes(p)[0].SizeLimit; got != c.want {
			t.Errorf("%+v with the memory limit %d: size %d, want %d", c.dir, c.limit, got, c.want)
		}
	}
}

func TestMemoryVolumesOfAPodWithoutALimitShareHalfOfTheNode(t *testing.T) {
	memory := &spec.EmptyDir{Memory: true}
	p := &spec.Pod{Spec: &spec.PodSpec{Volumes: []spec.Volume{{Name: "a", EmptyDir: memory}, {Name: "b", EmptyDir: memory}}}}
	got := (&Builder{Node: Node{Allocatable: spec.ResourceList{MemoryBytes: 1000}}}).volumes(p)
	if got[0].SizeLimit != 250 || got[1].SizeLimit != 250 {
		t.Errorf("got %+v, want 250 bytes each", got)
	}
}

func TestHostPathIsCreatedAccordingToItsType(t *testing.T) {
	dir := t.TempDir()
	p := pod("u1")
	p.Spec.Volumes = []spec.Volume{
		{Name: "d", HostPath: dir + "/a/b", HostPathType: "DirectoryOrCreate"}, {
			Name: "f", HostPath: dir + "/file", HostPathType: "FileOrCreate",
		},
	}
	p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "d", Path: dir + "/a/b/", ReadOnly: true}, {Volume: "f", Path: dir + "/file"}}
	cfg, refused := configOf(t, p, func(b *Builder) { b.Node.HostPathAllow = []string{dir} })
	if refused != "" {
		t.Fatal(refused)
	}
	if want := []container.Mount{{Source: dir + "/a/b", Within: dir, Target: dir + "/a/b", ReadOnly: true},
		{Source: dir + "/file", Within: dir, Target: dir + "/file"}}; !slices.Equal(cfg.Mounts, want) {
		t.Errorf("mounts %+v, want %+v", cfg.Mounts, want)
	}
	if info, err := os.Stat(dir + "/a/b"); err != nil || !info.IsDir() {
		t.Errorf("directory: %v", err)
	}
	if info, err := os.Stat(dir + "/file"); err != nil || !info.Mode().IsRegular() {
		t.Errorf("file: %v", err)
	}
}

func TestCreatedHostPathBelongsToTheImagesRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "chown needs root")
	}
	dir := t.TempDir()
	for path, want := range map[string]uint32{dir: 0, dir + "/new": container.FirstMappedID} {
		p := pod("a")
		p.Spec.Containers[0].Image = "app"
		p.Spec.Volumes = []spec.Volume{{Name: "v", HostPath: path, HostPathType: "DirectoryOrCreate"}}
		p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: "/data"}}
		_, refused := configOf(t, p, func(b *Builder) { b.RunsImages, b.Node.HostPathAllow = true, []string{dir} })
		var st syscall.Stat_t
		if err := syscall.Stat(path, &st); err != nil || refused != "" || st.Uid != want {
			t.Errorf("%s: owner %d, want %d; %v %s", path, st.Uid, want, err, refused)
		}
	}
}

func TestVolumesThatTheKubeletKeepsInMemoryAreSticky(t *testing.T) {
	p := &spec.Pod{Spec: &spec.PodSpec{Volumes: []spec.Volume{
		{Name: "disk", EmptyDir: &spec.EmptyDir{}}, {Name: "config", Files: &spec.Files{Kind: spec.FilesConfigMap}},
		{Name: "memory", EmptyDir: &spec.EmptyDir{Memory: true}}, {Name: "secret", Files: &spec.Files{Kind: spec.FilesSecret}},
		{Name: "downward", Files: &spec.Files{Kind: spec.FilesDownwardAPI}}, {Name: "projected", Files: &spec.Files{Kind: spec.FilesProjected}},
	}}}
	for i, v := range new(Builder).volumes(p) {
		if v.Sticky != (i >= 2) {
			t.Errorf("%s: sticky is %v", v.Name, v.Sticky)
		}
	}
}

func TestSubPathOfAMissingKeyIsAnEmptyDirectoryWithAWarning(t *testing.T) {
	config := spec.FileSource{Kind: spec.FilesConfigMap, Name: "app"}
	secret := spec.FileSource{Kind: spec.FilesSecret, Name: "app", Optional: true, Items: []spec.FileItem{
		{Key: "conf", Path: "dir/file"}, {Key: "absent", Path: "dir/optional"},
	}}
	for name, c := range map[string]struct {
		sources          []spec.FileSource
		present, missing []string
	}{
		"ConfigMap": {[]spec.FileSource{config}, []string{"conf", "./conf", "..data", "..data/conf"}, []string{"con", "a/b", "..data/a"}},
		"Secret":    {[]spec.FileSource{secret}, []string{"dir", "dir/", "dir/file"}, []string{"conf", "dir/optional", "dir/file/a"}},
		"projected": {[]spec.FileSource{config, secret}, []string{"conf", "dir/file"}, []string{"file"}},
		"downward":  {[]spec.FileSource{{Kind: spec.FilesDownwardAPI}}, []string{""}, []string{"labels"}},
		"optional":  {[]spec.FileSource{{Kind: spec.FilesSecret, Name: "absent", Optional: true}}, []string{"", "."}, []string{"conf"}},
	} {
		p := pod("u1")
		p.Spec.Volumes = []spec.Volume{{Name: "v", Files: &spec.Files{Sources: c.sources}}}
		sc := &p.Spec.Containers[0]
		configKey, _ := config.Object(p.Namespace)
		secretKey, _ := secret.Object(p.Namespace)
		for _, subPath := range slices.Concat(c.present, c.missing) {
			sc.Mounts = []spec.Mount{{Volume: "v", Path: "/etc/app.conf", SubPath: subPath}}
			var builder *Builder
			cfg, refused := configOf(t, p, func(b *Builder) {
				builder = b
				values := map[spec.ConfigKey]map[string][]byte{configKey: {"conf": nil}, secretKey: {"conf": nil}}
				b.Configure(ConfigUpdate{Full: true, Values: values})
			})
			want := container.Mount{Volume: "v", Target: "/etc/app.conf", ReadOnly: true, Empty: slices.Contains(c.missing, subPath)}
			if !want.Empty {
				want.SubPath = subPath
			}
			events := builder.Warnings(p, sc, nil, &cfg)
			warns := len(events) == 1 && strings.Contains(events[0].Message, `subPath "`+subPath+`", so /etc/app.conf is an empty`)
			if !slices.Contains(cfg.Mounts, want) || warns != want.Empty {
				t.Errorf("%s, subPath %q: got %+v, warnings %v, refusal %q; want %+v", name, subPath, cfg.Mounts, events, refused, want)
			}
		}
	}
}

package podconfig

import (
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestImageConfigHasKubernetesMeaning(t *testing.T) {
	type (
		image = container.ImageConfig
		sec   = spec.ContainerSecurity
		list  = []string
	)
	// result contains the fields of a container that the test compares. Each test case sets only
	// the fields that differ from the default.
	type result struct {
		Argv, Dir, Volumes string
		UID, GID, Signal   int
		Groups             []int
		Env                map[string]string
	}
	asApp := func(r *result) {
		r.UID = 1000
		r.GID = 1001
		r.Groups = []int{50, 1001}
		r.Env["HOME"] = "/home/app"
	}
	for name, tt := range map[string]struct {
		image image
		pod   spec.PodSecurity
		c     spec.Container
		want  func(*result)
		err   string
	}{
		"defaults":            {want: func(*result) {}},
		"entry point and cmd": {image: image{Entrypoint: list{"entry"}}, want: func(r *result) { r.Argv = "entry cmd" }},
		"cleared entry point": {image: image{Entrypoint: list{""}}, want: func(*result) {}},
		"args replace cmd": {image: image{Entrypoint: list{"entry"}}, c: spec.Container{Args: list{"a"}},
			want: func(r *result) { r.Argv = "entry a" }},
		"command replaces both": {image: image{Entrypoint: list{"entry"}}, c: spec.Container{Command: list{"c"}},
			want: func(r *result) { r.Argv = "c" }},
		"empty HOME":     {image: image{Env: list{"HOME="}}, want: func(*result) {}},
		"nothing to run": {image: image{Cmd: list{}}, err: "no command specified"},
		"only the manifest is expanded, with its own variables": {
			image: image{Entrypoint: list{"$(B)"}, Env: list{"A=image", "B=image"}},
			c:     spec.Container{Args: list{"$(A)", "$(B)", "$(PATH)"}, Env: []spec.EnvVar{{Name: "B", Value: "own"}}},
			want:  func(r *result) { r.Argv, r.Env["A"], r.Env["B"] = "$(B) $(A) own $(PATH)", "image", "own" }},
		"the image replaces defaults, not reserved variables": {
			image: image{Env: list{"PATH=/p", "HOME=/h", "HOSTNAME=0.0.0.0", "MUSTER_EPOCH=9", "MUSTER_SANDBOX=x", "malformed"}},
			want:  func(r *result) { r.Env["PATH"], r.Env["HOME"], r.Env["HOSTNAME"] = "/p", "/h", "0.0.0.0" }},
		"user by name":             {image: image{User: "app"}, want: asApp},
		"the group is dropped":     {image: image{User: "1000:staff"}, want: asApp},
		"number without an entry":  {image: image{User: "1234:50"}, want: func(r *result) { r.UID, r.Env["HOME"] = 1234, "/" }},
		"name without an entry":    {image: image{User: "ghost"}, err: `"ghost" is not in its /etc/passwd`},
		"unknown group":            {image: image{User: "app:ghost"}, want: asApp},
		"only a group":             {image: image{User: ":50"}, want: func(*result) {}},
		"runAsUser wins":           {image: image{User: "ghost"}, pod: spec.PodSecurity{RunAsUser: new(int64(1000))}, want: asApp},
		"runAsNonRoot with a name": {image: image{User: "app"}, pod: spec.PodSecurity{RunAsNonRoot: true}, want: asApp},
		"runAsNonRoot with root":   {pod: spec.PodSecurity{RunAsNonRoot: true}, err: "image will run as root"},
		"groups add up": {image: image{User: "app"}, c: spec.Container{Security: sec{RunAsGroup: new(int64(7))}},
			pod: spec.PodSecurity{RunAsGroup: new(int64(6)), SupplementalGroups: []int64{50, 8}, FSGroup: new(int64(9))},
			want: func(r *result) {
				asApp(r)
				r.GID, r.Groups = 7, []int{7, 8, 9, 50}
			}},
		"highest user":        {image: image{User: "65535"}, want: func(r *result) { r.UID, r.Env["HOME"] = 65535, "/" }},
		"unmapped user":       {image: image{User: "65536"}, err: "user 65536"},
		"unmapped group":      {pod: spec.PodSecurity{FSGroup: new(int64(70000))}, err: "group 70000"},
		"relative directory":  {image: image{WorkingDir: "srv"}, want: func(r *result) { r.Dir = "/srv" }},
		"workingDir wins":     {image: image{WorkingDir: "/srv"}, c: spec.Container{WorkingDir: "/w"}, want: func(r *result) { r.Dir = "/w" }},
		"signal by name":      {image: image{StopSignal: "SIGWINCH"}, want: func(r *result) { r.Signal = 28 }},
		"signal without SIG":  {image: image{StopSignal: "quit"}, want: func(r *result) { r.Signal = 3 }},
		"signal by number":    {image: image{StopSignal: "9"}, want: func(r *result) { r.Signal = 9 }},
		"real-time signal":    {image: image{StopSignal: "SIGRTMIN+3"}, want: func(r *result) { r.Signal = 37 }},
		"signal out of range": {image: image{StopSignal: "65"}, err: `unknown signal "65"`},
		"stopSignal wins":     {image: image{StopSignal: "65"}, c: spec.Container{StopSignal: "SIGINT"}, want: func(r *result) { r.Signal = 2 }},
		"mounts replace volumes": {image: image{Volumes: list{"/data/", "cache", "/cache", "/"}},
			c: spec.Container{Mounts: []spec.Mount{{Volume: "v", Path: "/data"}}}, want: func(r *result) { r.Volumes = "/cache" }},
	} {
		t.Run(name, func(t *testing.T) {
			tt.image.Passwd = "#old:x:1000:5::/old:\nbroken\nroot:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh"
			tt.image.Group = "staff:x:50:other,app\nempty:x:51:\napple:x:52:apple\n"
			if tt.image.Cmd == nil {
				tt.image.Cmd = list{"cmd"}
			}
			tt.c.Image = "app"
			p := &spec.Pod{Meta: spec.Meta{Name: "web-0"}, Spec: &spec.PodSpec{
				Security: tt.pod, Containers: []spec.Container{tt.c}, Volumes: []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}},
			}}
			b := &Builder{Node: Node{Path: "/agent", Isolation: container.IsolationFull}, RunsImages: true}
			cfg, _, err := b.Container(Pod{Pod: p, Ref: container.PodRef{UID: "u", Epoch: 1}}, &tt.c, &container.Image{Config: tt.image})
			if err != nil || tt.err != "" {
				if err == nil || tt.err == "" || !strings.Contains(err.Error(), tt.err) {
					t.Fatalf("error %v, want %q", err, tt.err)
				}
				return
			}
			got := result{strings.Join(cfg.Argv, " "), cfg.WorkingDir, strings.Join(cfg.ImageVolumes, " "),
				cfg.UID, cfg.GID, cfg.StopSignal, cfg.Groups, map[string]string{}}
			for _, v := range cfg.Env {
				name, value, _ := strings.Cut(v, "=")
				got.Env[name] += value
			}
			want := result{Argv: "cmd", Dir: "/", Groups: []int{0}, Env: map[string]string{"PATH": defaultPath, "HOME": "/root",
				"HOSTNAME": "web-0", "MUSTER_EPOCH": "1", "MUSTER_POD_UID": "u", "MUSTER_POD_DIR": container.PodDirInImage}}
			tt.want(&want)
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func TestRootOfAnImageIsRefusedOnceImagesAreIgnored(t *testing.T) {
	c := spec.Container{Image: "app", Command: []string{"id"}, Security: spec.ContainerSecurity{RunAsUser: new(int64(0))}}
	p := &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{c}}}
	b := &Builder{Node: Node{Isolation: container.IsolationFull}}
	_, _, err := b.Container(Pod{Pod: p}, &c, nil)
	if err == nil || !strings.Contains(err.Error(), "--allow-privileged-pods") {
		t.Errorf("got %v, want a refusal that names --allow-privileged-pods", err)
	}
}

func TestFailureHintNamesWhatTheNodeLacks(t *testing.T) {
	const full, user = container.IsolationFull, container.IsolationUser
	for _, tt := range []struct {
		node Node
		uid  int
		port int32
		want string
	}{
		{Node{Isolation: user}, 0, 8080, "runAsUser"},
		{Node{Isolation: user}, 101, 80, "below 1024"},
		{Node{Isolation: user}, 101, 8080, ""},
		{Node{Isolation: full}, 0, 80, "below 1024"},
		{Node{Isolation: full, PodNetwork: true}, 0, 80, ""},
		{Node{Isolation: full, AllowPrivileged: true}, 0, 80, ""},
	} {
		p := &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Image: "app", Ports: []spec.Port{{Number: tt.port}}}}}}
		b := &Builder{Node: tt.node, RunsImages: true}
		if got := b.FailureHint(p, &container.ContainerConfig{UID: tt.uid}); !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("isolation %s, user %d, port %d: got %q, want %q", tt.node.Isolation, tt.uid, tt.port, got, tt.want)
		}
	}
}

func TestHomeComesOnlyFromAPublicPasswdFileInsideTheVolume(t *testing.T) {
	volumes := t.TempDir()
	dir, entry := volumes+"/v", []byte("root:x:0:0::/mounted:/bin/sh\n")
	if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(dir+"/passwd", entry, 0o644), os.Chmod(dir+"/passwd", 0o644),
		os.WriteFile(dir+"/private", entry, 0o600), os.Link(dir+"/passwd", volumes+"/other"), os.Symlink("passwd", dir+"/link"),
		os.Symlink("../other", dir+"/outside"), syscall.Mkfifo(dir+"/pipe", 0o644)); err != nil {
		t.Fatal(err)
	}
	file := func(subPath string) spec.Mount { return spec.Mount{Volume: "v", Path: "/etc/passwd", SubPath: subPath} }
	for _, tt := range []struct {
		mounts []spec.Mount
		home   string
	}{
		{[]spec.Mount{{Volume: "v", Path: "/etc"}}, "/mounted"},
		{[]spec.Mount{{Volume: "v", Path: "/etc/pass"}}, "/image"},
		{[]spec.Mount{file("passwd")}, "/mounted"},
		{[]spec.Mount{file("link"), {Volume: "v", Path: "/etc", SubPath: "none"}}, "/mounted"},
		{[]spec.Mount{file("none")}, "/"},
		{[]spec.Mount{file("private")}, "/"},
		{[]spec.Mount{file("outside")}, "/"},
		{[]spec.Mount{file("pipe")}, "/"},
	} {
		for _, v := range []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}, {Name: "v", HostPath: dir}} {
			c := spec.Container{Image: "app", Command: []string{"id"}, Mounts: tt.mounts}
			p := &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{c}, Volumes: []spec.Volume{v}}}
			b := &Builder{Node: Node{Isolation: container.IsolationFull, HostPathAllow: []string{dir}}, RunsImages: true}
			img := &container.Image{Config: container.ImageConfig{Passwd: "root:x:0:0::/image:/bin/sh\n"}}
			cfg, _, err := b.Container(Pod{Pod: p, Dirs: container.Dirs{Volumes: volumes}}, &c, img)
			if err != nil || !slices.Contains(cfg.Env, "HOME="+tt.home) {
				t.Errorf("%+v of %+v: got %q, %v; want HOME=%s", tt.mounts, v, cfg.Env, err, tt.home)
			}
		}
	}
}

func TestNumericUserIsNeverAName(t *testing.T) {
	if got, ok := lookupUser("1000:x:2000:2000::/:/bin/sh\n", "1000"); !ok || got.uid != 1000 {
		t.Errorf("got %+v, %v; want the user 1000", got, ok)
	}
}

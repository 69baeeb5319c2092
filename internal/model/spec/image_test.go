package spec

import "testing"

func TestDefaultPullPolicyFollowsTheTag(t *testing.T) {
	for image, want := range map[string]PullPolicy{
		"nginx": PullAlways, "nginx:latest": PullAlways, "registry.example.com:5000/app": PullAlways, "app:latest@sha256:ab": PullAlways,
		"nginx:1": PullIfNotPresent, "app@sha256:ab": PullIfNotPresent, "": PullIfNotPresent,
	} {
		if got := DefaultPullPolicy(image); got != want {
			t.Errorf("%q: %s, want %s", image, got, want)
		}
	}
}

func TestExplicitDefaultsChangeNeitherTheTemplateHashNorAPod(t *testing.T) {
	stored := &Pod{Spec: &PodSpec{RestartPolicy: RestartAlways, Containers: []Container{{Image: "nginx"}}}}
	p := stored.Clone()
	c := &p.Spec.Containers[0]
	c.ImagePullPolicy = PullAlways
	c.TerminationMessagePath = "/dev/termination-log"
	c.TerminationMessagePolicy = "File"
	DefaultPod(p)
	if got, want := TemplateHash(&PodTemplate{Spec: *p.Spec}), "740tqzj7z"; got != want {
		t.Errorf("template hash %s, was %s: Deployments would roll", got, want)
	}
	if found := ValidatePodUpdate(stored, p); len(found) != 0 {
		t.Errorf("spelling out the defaults: %v", found)
	}
	c.ImagePullPolicy, p.Spec.ImagePullSecrets = PullNever, []string{"login"}
	if found := ValidatePodUpdate(stored, p); len(found) != 2 {
		t.Errorf("setting other values: %v, want 2 errors", found)
	}
}

func TestRootInsideAnImageIsNotPrivileged(t *testing.T) {
	root := PodSecurity{RunAsUser: new(int64), FSGroup: new(int64)}
	adds := func(image, capability string) Container {
		return Container{Image: image, Security: ContainerSecurity{RunAsUser: new(int64), AddCapabilities: []string{capability}}}
	}
	for name, tt := range map[string]struct {
		spec PodSpec
		free bool
	}{
		"only image containers":                  {PodSpec{Security: root, Containers: []Container{adds("app", "CHOWN")}}, true},
		"mixed pod, root in the image container": {PodSpec{Containers: []Container{adds("app", "SETUID"), {}}}, true},
		"mixed pod, root for the whole pod": {
			PodSpec{Security: root, InitContainers: []Container{{}}, Containers: []Container{{Image: "app"}}}, false,
		},
		"mixed pod, root in the host container": {PodSpec{Containers: []Container{{Image: "app"}, adds("", "CHOWN")}}, false},
		"non-default capability":                {PodSpec{Containers: []Container{adds("app", "SYS_ADMIN")}}, false},
		"all capabilities":                      {PodSpec{Containers: []Container{adds("app", "ALL")}}, false},
		"the node's namespaces":                 {PodSpec{HostPID: true, Containers: []Container{{Image: "app"}}}, false},
	} {
		if run, ignore := tt.spec.Privilege(true), tt.spec.Privilege(false); (run == "") != tt.free || ignore == "" {
			t.Errorf("%s: privilege %q if images run, otherwise %q", name, run, ignore)
		}
	}
}

func TestNormalizeImageGivesTheFullName(t *testing.T) {
	for ref, want := range map[string]string{
		"":                             "",
		"nginx":                        "docker.io/library/nginx:latest",
		"nginx:1.27":                   "docker.io/library/nginx:1.27",
		"team/app":                     "docker.io/team/app:latest",
		"index.docker.io/nginx":        "docker.io/library/nginx:latest",
		"localhost/app":                "localhost/app:latest",
		"localhost:5000":               "docker.io/library/localhost:5000",
		"[::1]:5000/app":               "[::1]:5000/app:latest",
		"registry.example.com/a/b/c:1": "registry.example.com/a/b/c:1",
		"nginx:1.27@sha256:12":         "docker.io/library/nginx@sha256:12",
		"host:5000/app@sha256:12":      "host:5000/app@sha256:12",
	} {
		if got := NormalizeImage(ref); got != want || NormalizeImage(got) != got {
			t.Errorf("NormalizeImage(%q) = %q, then %q, want %q", ref, got, NormalizeImage(got), want)
		}
	}
}

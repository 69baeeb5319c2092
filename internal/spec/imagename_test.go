package spec

import "testing"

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

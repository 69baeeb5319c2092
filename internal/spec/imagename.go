package spec

import "strings"

// NormalizeImage returns the full form of an image reference by Docker's rules: "nginx" becomes "docker.io/library/nginx:latest".
// A digest replaces the tag. Nodes list their images in this form. It does not validate the reference, and "" stays "".
func NormalizeImage(ref string) string {
	if ref == "" {
		return ""
	}
	name, digest, hasDigest := strings.Cut(ref, "@")
	version := ":latest"
	if i := strings.LastIndexByte(name, ':'); i > strings.LastIndexByte(name, '/') {
		name, version = name[:i], name[i:]
	}
	if hasDigest {
		version = "@" + digest
	}
	host, path, ok := strings.Cut(name, "/")
	if !ok || !strings.ContainsAny(host, ".:") && host != "localhost" && host == strings.ToLower(host) {
		host, path = "docker.io", name
	}
	if host == "index.docker.io" {
		host = "docker.io"
	}
	if host == "docker.io" && !strings.Contains(path, "/") {
		path = "library/" + path
	}
	return host + "/" + path + version
}

package spec

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// PullPolicy defines when a node contacts the registry of a container's image.
type PullPolicy string

// The pull policies.
const (
	// PullAlways checks the registry for the image before every start of the container.
	PullAlways PullPolicy = "Always"
	// PullIfNotPresent pulls only if the node lacks the image.
	PullIfNotPresent PullPolicy = "IfNotPresent"
	// PullNever never pulls the image. If the node lacks the image, the container waits.
	PullNever PullPolicy = "Never"
)

// DefaultTerminationMessagePath is the default of a container's terminationMessagePath. The other
// two constants are the values of its terminationMessagePolicy.
const (
	DefaultTerminationMessagePath    = "/dev/termination-log"
	TerminationMessageFile           = "File"
	TerminationMessageFallbackToLogs = "FallbackToLogsOnError"
)

// maxPullSecrets limits a pod's imagePullSecrets, since a pull may try each of them.
const maxPullSecrets = 64

// PullPolicy returns the container's imagePullPolicy or its default.
func (c *Container) PullPolicy() PullPolicy {
	return cmp.Or(c.ImagePullPolicy, DefaultPullPolicy(c.Image))
}

// DefaultPullPolicy returns Kubernetes' default pull policy for an image. The policy is Always if
// the tag is "latest", or if the reference has no tag and no digest. Otherwise it is IfNotPresent.
func DefaultPullPolicy(image string) PullPolicy {
	name, _, hasDigest := strings.Cut(image, "@")
	_, tag, hasTag := strings.Cut(path.Base(name), ":")
	hasImplicitLatest := image != "" && !hasTag && !hasDigest
	if tag == "latest" || hasImplicitLatest {
		return PullAlways
	}
	return PullIfNotPresent
}

// DockerConfig returns the registry credentials from the data of an image pull secret. It returns
// nil if the data contains no credentials.
func DockerConfig(data map[string][]byte) []byte {
	if config, ok := data[".dockerconfigjson"]; ok {
		return config
	}
	return data[".dockercfg"]
}

// signalNames are the signals 1 to 31 of Linux on amd64 and arm64.
var signalNames = strings.Fields(`HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP TTIN
	TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS`)

// The lowest and highest numbers of real-time signals, as used by glibc and container runtimes.
const sigRTMin, sigRTMax = 34, 64

var signals = func() map[string]int {
	all := map[string]int{"SIGIOT": 6, "SIGCLD": 17, "SIGPOLL": 29, "SIGRTMIN": sigRTMin, "SIGRTMAX": sigRTMax}
	for i, name := range signalNames {
		all["SIG"+name] = i + 1
	}
	for n := 1; n <= sigRTMax-sigRTMin; n++ {
		all["SIGRTMIN+"+strconv.Itoa(n)], all["SIGRTMAX-"+strconv.Itoa(n)] = sigRTMin+n, sigRTMax-n
	}
	return all
}()

// ParseSignal returns the number of a signal that is written as "SIGQUIT", "quit", "3" or
// "SIGRTMIN+3".
func ParseSignal(s string) (int, error) {
	if n, err := strconv.Atoi(s); err == nil && n >= 1 && n <= sigRTMax {
		return n, nil
	}
	if n, ok := signals["SIG"+strings.TrimPrefix(strings.ToUpper(s), "SIG")]; ok {
		return n, nil
	}
	return 0, fmt.Errorf("unknown signal %q", s)
}

// clearDefaults clears the pull policy and the termination message settings if they have their
// default values. A manifest that spells out a default then has the same TemplateHash as one that
// omits it.
func (c *Container) clearDefaults() {
	if c.ImagePullPolicy == DefaultPullPolicy(c.Image) {
		c.ImagePullPolicy = ""
	}
	if c.TerminationMessagePath == DefaultTerminationMessagePath {
		c.TerminationMessagePath = ""
	}
	if c.TerminationMessagePolicy == TerminationMessageFile {
		c.TerminationMessagePolicy = ""
	}
}

func validateImage(at string, k *Container) validation.List {
	var errs validation.List
	if strings.TrimSpace(k.Image) != k.Image {
		errs.Add(at+".image", validation.Invalid, k.Image, "must not have leading or trailing whitespace")
	}
	if len(k.Command) == 0 && k.Image == "" {
		errs.Add(at+".command", validation.Required, nil, "")
	}
	if !slices.Contains([]PullPolicy{PullAlways, PullIfNotPresent, PullNever}, k.PullPolicy()) {
		errs.Add(at+".imagePullPolicy", validation.NotSupported, string(k.ImagePullPolicy), `supported values: "Always", "IfNotPresent", "Never"`)
	}
	return errs
}

func validateTermination(at string, k *Container) validation.List {
	var errs validation.List
	if k.StopSignal != "" && signals[k.StopSignal] == 0 {
		errs.Add(at+".lifecycle.stopSignal", validation.NotSupported, k.StopSignal,
			`must be the name of a signal, such as "SIGQUIT" or "SIGRTMIN+3"`)
	}
	if p := k.TerminationMessagePath; p != "" && (path.Join("/", p) == "/" || strings.ContainsRune(p, 0)) {
		errs.Add(at+".terminationMessagePath", validation.Invalid, p, "must be the path of a file")
	}
	errs.OneOfIfSet(at+".terminationMessagePolicy", k.TerminationMessagePolicy, TerminationMessageFile, TerminationMessageFallbackToLogs)
	return errs
}

// NormalizeImage returns the full form of an image reference by Docker's rules: "nginx" becomes
// "docker.io/library/nginx:latest".
// If the reference has a digest, the tag is dropped. Nodes list their images in this form.
//
// NormalizeImage does not validate the reference. It returns "" for an empty reference.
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
	// Docker treats the part before the first slash as a registry only if it has a dot, a port or
	// upper case, or is "localhost".
	looksLikeRegistry := strings.ContainsAny(host, ".:") || host == "localhost" || host != strings.ToLower(host)
	if !ok || !looksLikeRegistry {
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

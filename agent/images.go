package agent

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// imageMode describes how a node treats images. The mode is "run", "ignore" or "refuse". If the
// node refuses images because it cannot run them, imageMode.reason explains why.
type imageMode struct{ mode, reason string }

// refusal returns why the node refuses to run images. It returns "" unless the mode is "refuse".
func (m imageMode) refusal() string {
	if m.mode != spec.ImagesRefuse {
		return ""
	}
	return cmp.Or(m.reason, "its agent runs with --images refuse")
}

// resolveImages decides how the node treats container images. The parameter setting is the value of
// --images. The parameter works is true if the runtime can run images. Otherwise the parameter
// reason explains why it can't.
func resolveImages(setting string, works bool, reason string) (imageMode, error) {
	switch {
	case works:
		return imageMode{mode: spec.ImagesRun}, nil
	case setting == spec.ImagesRun:
		return imageMode{}, fmt.Errorf("--images run: %s", reason)
	case setting == "":
		return imageMode{spec.ImagesRefuse, reason}, nil
	}
	return imageMode{mode: setting}, nil
}

// hiddenPaths returns a function that lists the paths to hide from pods: muster's directories and
// the node's registry credentials.
func (a *Agent) hiddenPaths(machine *datadir.Machine) (func() []string, error) {
	var credentials []string
	for _, path := range []string{a.cfg.RegistryConfig, a.cfg.RegistryAuth} {
		if path == "" {
			continue
		}
		abs, err := filepath.Abs(path)
		if err != nil {
			return nil, err
		}
		credentials = append(credentials, abs)
	}
	if fi, err := os.Stat(a.cfg.RegistryAuth); err == nil && fi.Mode()&0o004 != 0 {
		a.log.Warn("registry credentials are readable by all users: change the file's mode to 0600", "path", a.cfg.RegistryAuth)
	}
	return func() []string { return slices.Concat(machine.Dirs(), credentials) }, nil
}

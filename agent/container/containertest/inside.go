package containertest

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/musterhq/muster/agent/container"
)

// Inside is the environment that a fake container's command sees.
type Inside struct {
	Hostname string
	// UID is the container's user ID.
	UID int
	// Processes is the number of running containers in this container's PID namespace.
	Processes int

	mounts []container.Mount
	pod    *fakePod
	host   map[string]string
	output []string
}

// Print writes a line to stdout.
func (in *Inside) Print(line string) { in.output = append(in.output, line) }

// Read returns the content of a file below one of the container's mounts.
func (in *Inside) Read(file string) (text string, ok bool) {
	files, name, _ := in.find(file)
	text, ok = files[name]
	return text, ok
}

// Write writes text to a file. It returns false if the file is not below a writable mount.
func (in *Inside) Write(file, text string) bool {
	files, name, writable := in.find(file)
	if writable {
		files[name] = text
	}
	return writable
}

// find resolves a container path to a file in a volume or on the fake host.
func (in *Inside) find(file string) (files map[string]string, name string, writable bool) {
	for _, m := range in.mounts {
		if rest, ok := strings.CutPrefix(file, m.Target+"/"); ok {
			if m.Volume == "" {
				return in.host, path.Join(m.Source, m.SubPath, rest), !m.ReadOnly
			}
			return in.pod.files[m.Volume], path.Join(m.SubPath, rest), !m.ReadOnly
		}
	}
	return nil, "", false
}

// supported returns ErrUnsupported if cfg needs a feature that the isolation level lacks.
func supported(isolation string, cfg *container.PodConfig) error {
	refuse := func(bad bool, what string) error {
		if !bad {
			return nil
		}
		return fmt.Errorf("%s: %w with isolation %s", what, container.ErrUnsupported, isolation)
	}
	full := isolation == "full"
	errs := []error{
		refuse(cfg.OwnNetwork && !full, "a pod network namespace"), refuse(cfg.SharePID && !full, "a shared PID namespace"),
		refuse(cfg.HostIPC && !full, "hostIPC"), refuse(len(cfg.Volumes) > 0 && isolation == "none", "volumes"),
	}
	for _, v := range cfg.Volumes {
		errs = append(errs, refuse(v.Memory && !full, "volume "+v.Name+" in memory"))
	}
	return errors.Join(errs...)
}

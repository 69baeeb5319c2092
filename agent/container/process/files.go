package process

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/supervisor"
)

func validVolume(name string) bool {
	for _, c := range name {
		if !(c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '-') {
			return false
		}
	}
	return name != "" && len(name) <= 63
}

// volumesDir has the pod's own volumes, in the pod's directory.
const volumesDir = "volumes"

// volumeDir is where a volume of the pod's own is.
func (r *Runtime) volumeDir(p *pod, name string) string {
	return filepath.Join(p.dir, volumesDir, name)
}

// etcFiles are the files of /etc that a pod has of its own.
var etcFiles = []string{"hosts", "hostname", "resolv.conf"}

// etcMounts puts the pod's own files into an image, or over those that the host has.
func (r *Runtime) etcMounts(p *pod, inImage bool) (all []supervisor.Mount) {
	for _, name := range etcFiles {
		if own := filepath.Join(p.dir, etcDir, name); exists(own) && (inImage || exists("/etc/"+name)) {
			all = append(all, supervisor.Mount{Source: own, Target: "/etc/" + name})
		}
	}
	return all
}

// A pod has shared memory of its own, as large as containerd makes it, that counts as its containers' memory.
const (
	hostShm = "/dev/shm"
	shmDir  = "shm"
	shmSize = 64 << 20
)

// shmMount mounts the pod's shared memory. A pod that has none uses the host's, but an image does so only with hostIPC. A data
// directory in the host's shared memory is not covered.
func (r *Runtime) shmMount(p *pod, inImage bool) []supervisor.Mount {
	switch own := filepath.Join(p.dir, shmDir); {
	case !inImage && (!exists(hostShm) || strings.HasPrefix(p.dir, hostShm+"/")):
	case exists(own):
		return []supervisor.Mount{{Source: own, Target: hostShm}}
	case !inImage || p.rec.HostIPC:
		return []supervisor.Mount{{Source: hostShm, Target: hostShm}}
	}
	return nil
}

// chown gives a file to the pod's root user, and to the group gid unless that is -1.
func (p *pod) chown(path string, gid int) error {
	if p.rec.UserNamespace {
		return os.Chown(path, container.FirstMappedID, container.FirstMappedID+max(gid, 0))
	}
	return os.Chown(path, -1, gid)
}

// etcDir has the pod's own files of /etc, in the pod's directory.
const etcDir = "etc"

// writeEtc writes them.
func (r *Runtime) writeEtc(p *pod, resolv string) error {
	dir := filepath.Join(p.dir, etcDir)
	if err := os.Mkdir(dir, 0o711); err != nil {
		return err
	}
	if resolv == "" {
		resolv = dns.NodeResolv(p.rec.OwnNetwork)
	}
	files := map[string]string{"resolv.conf": resolv}
	if name := p.rec.Hostname; name != "" {
		files["hosts"] = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n" + p.rec.IP + "\t" + name + "\n"
		files["hostname"] = name + "\n"
	}
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := cmp.Or(os.WriteFile(path, []byte(text), 0o644), p.chown(path, -1)); err != nil {
			return err
		}
	}
	return nil
}

// makeVolumes makes the pod's own directories, which any user may write in.
func (r *Runtime) makeVolumes(p *pod, volumes []container.PodVolume) error {
	if len(volumes) == 0 {
		return nil
	}
	if err := os.Mkdir(filepath.Join(p.dir, volumesDir), 0o711); err != nil {
		return err
	}
	for _, v := range volumes {
		dir := r.volumeDir(p, v.Name)
		err := os.Mkdir(dir, 0o700)
		if err == nil {
			err = p.chown(dir, v.GID)
		}
		mode := fs.FileMode(0o777) // as Kubernetes makes an emptyDir
		switch {
		case v.Files:
			mode = 0o755
		case v.GID >= 0:
			mode |= fs.ModeSetgid // what is made in it is the group's, too
		}
		if err == nil {
			err = os.Chmod(dir, mode)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// createPodDir makes the pod's directory. Its record is written last: a directory without one is taken away when the agent starts, so
// that the rest needs no care to be whole.
func (r *Runtime) createPodDir(p *pod, cfg *container.PodConfig) error {
	if err := os.MkdirAll(p.dir, 0o711); err != nil {
		return err
	}
	d := r.Dirs(p.ref)
	dirs := []string{d.Pod, d.Home, d.Tmp}
	if r.isolation == supervisor.IsolationFull && !cfg.HostIPC {
		dirs = append(dirs, filepath.Join(p.dir, shmDir))
		p.rec.Memory = append(p.rec.Memory, supervisor.MemoryDir{Path: shmDir, Size: shmSize})
	}
	for _, dir := range dirs {
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
		// Containers of one pod may run as different users, so these are as /tmp is.
		if err := cmp.Or(p.chown(dir, -1), os.Chmod(dir, 0o777|fs.ModeSticky)); err != nil {
			return err
		}
	}
	if err := r.makeVolumes(p, cfg.Volumes); err != nil {
		return err
	}
	if err := r.writeEtc(p, cfg.Resolv); err != nil {
		return err
	}
	epoch := []byte(strconv.FormatInt(p.ref.Epoch, 10) + "\n")
	if err := os.WriteFile(filepath.Join(d.Pod, "epoch"), epoch, 0o644); err != nil { //nolint:gosec // any user of the pod reads it
		return err
	}
	return p.rec.Write(p.dir)
}

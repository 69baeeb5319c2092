package process

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

func validVolume(name string) bool { return len(name) <= 63 && supervisor.ValidName(name) }

func (p *pod) volumeDir(name string) string {
	return filepath.Join(p.dir, supervisor.VolumesDir, name)
}

// etcFiles lists the files in /etc that are generated for each pod.
var etcFiles = []string{"hosts", "hostname", "resolv.conf"}

// etcMounts returns the mounts for the files in etcFiles. If the container runs a host program, a
// file is mounted only if it also exists in the host's /etc. As with the kubelet, /etc/hosts stays
// writable even if the root file system is read-only.
func (p *pod) etcMounts(inImage, readOnlyRoot bool) (all []supervisor.Mount) {
	for _, name := range etcFiles {
		if own := filepath.Join(p.dir, etcDir, name); exists(own) && (inImage || exists("/etc/"+name)) {
			all = append(all, supervisor.Mount{Source: own, Target: "/etc/" + name, ReadOnly: readOnlyRoot && name != "hosts"})
		}
	}
	return all
}

// With full isolation and without hostIPC, a pod has a private /dev/shm. hostShm is the path at
// which it is mounted. shmDir is its directory inside the pod's directory. shmSize is its size in
// bytes, which is containerd's default. Its files count towards the containers' memory usage.
const (
	hostShm = "/dev/shm"
	shmDir  = "shm"
	shmSize = 64 << 20
)

// shmMount returns the mount for a container's /dev/shm, or nil if none is needed. It mounts the
// pod's private /dev/shm if one exists, and otherwise the host's /dev/shm. There are two
// exceptions:
//   - A container that runs from an image gets the host's /dev/shm only with hostIPC.
//   - A container that runs a host program gets no mount if the mount would hide the agent's data
//     directory.
func (p *pod) shmMount(inImage bool) []supervisor.Mount {
	if !inImage {
		hidesDataDir := strings.HasPrefix(p.dir, hostShm+"/")
		if hidesDataDir || !exists(hostShm) {
			return nil
		}
	}
	switch own := filepath.Join(p.dir, shmDir); {
	case exists(own):
		return []supervisor.Mount{{Source: own, Target: hostShm, NoExec: true}}
	case !inImage || p.rec.HostIPC:
		return []supervisor.Mount{{Source: hostShm, Target: hostShm}}
	}
	return nil
}

// chown makes the pod's root user the owner of path, and sets the group unless gid is -1.
func (p *pod) chown(path string, gid int) error {
	if p.rec.UserNamespace {
		return os.Chown(path, container.FirstMappedID, container.FirstMappedID+max(gid, 0))
	}
	return os.Chown(path, -1, gid)
}

// etcDir is the subdirectory of a pod's directory that contains etcFiles.
const etcDir = "etc"

// writeEtc sets the content of one of the pod's etcFiles. Running containers have mounted the file,
// and must never find it empty. So writeEtc overwrites the file in place, and only then truncates
// it to the new length.
func (p *pod) writeEtc(name, text string) error {
	path := filepath.Join(p.dir, etcDir, name)
	_ = os.Chmod(path, 0o644) // a container may have made the file read-only
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if err == nil {
		err = f.Truncate(int64(len(text)))
	}
	if err == nil {
		err = f.Chmod(0o644)
	}
	if err != nil {
		f.Close()
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	return p.chown(path, -1)
}

// makeVolume prepares a volume for a new sandbox. An emptyDir from an earlier sandbox stays as it
// is. Its owner and mode must not be reset, because programs such as PostgreSQL change them and
// check them at each start.
func (p *pod) makeVolume(v container.PodVolume) error {
	dir := p.volumeDir(v.Name)
	if v.Files || !exists(dir) {
		mode := fs.FileMode(0o777) // the mode of a volume in Kubernetes
		if v.Sticky {
			mode |= fs.ModeSticky
		}
		if v.GID >= 0 {
			mode |= fs.ModeSetgid // new files inherit the group
		}
		if err := dirtree.RemoveAll(dir); err != nil {
			return err
		}
		// Prepare the directory under another name, so that a crash can't leave a volume with the
		// wrong owner or mode.
		next := dir + ".new"
		if err := os.MkdirAll(next, 0o700); err != nil {
			return err
		}
		if err := p.chown(next, v.GID); err != nil {
			return err
		}
		if err := os.Chmod(next, mode); err != nil {
			return err
		}
		if err := os.Rename(next, dir); err != nil {
			return err
		}
	}
	// A volume is writable for all users, so only the mode of its parent directory keeps the node's
	// users out. Set that mode each time, because a parent directory that was kept from an earlier
	// sandbox may have a different mode.
	if err := os.Chmod(filepath.Dir(dir), 0o700); err != nil {
		return err
	}
	switch {
	case v.Memory && v.Files:
		p.rec.Memory = append(p.rec.Memory, supervisor.MemoryDir{Path: filepath.Join(supervisor.VolumesDir, v.Name), Size: v.SizeLimit})
	case v.Memory && !isMountPoint(dir):
		// Mount the tmpfs in the agent's mount namespace, so that its content outlives the
		// supervisor.
		return supervisor.MountMemory(dir, v.SizeLimit)
	}
	return nil
}

// isMountPoint reports whether a file system is mounted on dir.
func isMountPoint(dir string) bool {
	var st, parent unix.Stat_t
	return unix.Stat(dir, &st) == nil && unix.Stat(filepath.Dir(dir), &parent) == nil && st.Dev != parent.Dev
}

// createPodDir creates the pod's directory and its contents. It writes the file supervisor.PodFile
// last. The earlier writes need not be atomic, because after a crash the agent clears every pod
// directory without that file.
func (r *Runtime) createPodDir(p *pod, cfg *container.PodConfig) error {
	if err := r.dirs.takeRetained(p, cfg.Inherit); err != nil {
		return err
	}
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
		if err := p.chown(dir, -1); err != nil {
			return err
		}
		// The pod's containers may run as different users, so use the same mode as /tmp.
		if err := os.Chmod(dir, 0o777|fs.ModeSticky); err != nil {
			return err
		}
	}
	for _, v := range cfg.Volumes {
		if err := p.makeVolume(v); err != nil {
			return err
		}
	}
	if err := os.Mkdir(filepath.Join(p.dir, etcDir), 0o711); err != nil {
		return err
	}
	if err := p.writeEtc("resolv.conf", cfg.Resolv); err != nil {
		return err
	}
	if cfg.Hostname != "" {
		if err := p.writeEtc("hostname", cfg.Hostname+"\n"); err != nil {
			return err
		}
	}
	epoch := []byte(strconv.FormatInt(p.ref.Epoch, 10) + "\n")
	if err := os.WriteFile(filepath.Join(d.Pod, "epoch"), epoch, 0o644); err != nil { //nolint:gosec // any user of the pod reads it
		return err
	}
	return p.rec.Write(p.dir)
}

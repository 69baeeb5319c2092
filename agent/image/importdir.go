package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// scanInterval is how often the import directory is scanned. Unlike file notifications, polling
	// also detects changes in symlink targets and subdirectories.
	scanInterval = time.Second
	// emptyScanInterval is the longest wait for a notification while the import directory is empty.
	// Notifications miss the files that other machines write to a network file system.
	emptyScanInterval = 30 * time.Second
	// quietScans delays the error report for an invalid archive, because the file may only be an
	// unfinished copy. The error is reported when the file has stayed unchanged for this many scans
	// of the import directory.
	quietScans = 3
	// retryScans is the number of directory scans to wait before retrying an import that failed
	// because the disk was full.
	retryScans = 60
)

func (s *Store) importDir() string { return filepath.Join(s.cfg.Dir, "import") }

// importFile tracks one version of an archive in the import directory.
type importFile struct {
	fingerprint string
	// scans counts the earlier scans of the import directory that saw this version of the archive.
	scans int
	err   error
}

func (s *Store) watchImports(ctx context.Context) {
	files := s.scanImports(ctx, nil)
	for {
		if !wake.Sleep(ctx, scanInterval) {
			return
		}
		if len(files) == 0 {
			if err := awaitEntry(ctx, s.importDir(), emptyScanInterval); err != nil {
				s.cfg.Log.Debug("cannot watch the import directory: polling it", "err", err)
			}
		}
		files = s.scanImports(ctx, files)
	}
}

// awaitEntry returns at once if the directory has an archive. Otherwise it blocks until the
// directory changes, the timeout passes or ctx ends. It fails if inotify(7) is not available, for
// example because the user has too many instances.
func awaitEntry(ctx context.Context, dir string, timeout time.Duration) error {
	fd, err := syscall.InotifyInit1(syscall.IN_NONBLOCK | syscall.IN_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("inotify_init1", err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()
	if _, err := syscall.InotifyAddWatch(fd, dir, syscall.IN_CREATE|syscall.IN_MOVED_TO|syscall.IN_MOVE_SELF); err != nil {
		return os.NewSyscallError("inotify_add_watch", err)
	}
	// Read the directory after the watch has begun, so that no new file is missed.
	if entries, err := os.ReadDir(dir); err != nil || slices.ContainsFunc(entries, isArchive) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	context.AfterFunc(ctx, func() { events.Close() })
	if _, err := events.Read(make([]byte, syscall.SizeofInotifyEvent+syscall.NAME_MAX+1)); ctx.Err() == nil {
		return err
	}
	return nil
}

// isArchive reports whether an entry of the import directory counts as an archive. Temporary files,
// such as those of rsync, don't.
func isArchive(entry fs.DirEntry) bool { return !strings.HasPrefix(entry.Name(), ".") }

// scanImports loads the new archives in the import directory. It skips an archive that has changed
// since the last scan, because the file may be incomplete. The argument previous is the result of
// the previous call. If it is nil, all new archives are loaded immediately.
func (s *Store) scanImports(ctx context.Context, previous map[string]importFile) map[string]importFile {
	entries, err := os.ReadDir(s.importDir())
	if err != nil {
		s.cfg.Log.Debug("cannot read the import directory", "err", err)
		return previous
	}
	s.mu.Lock()
	before := s.index.Imports
	s.mu.Unlock()
	files := map[string]importFile{}
	loaded := map[string]string{}
	for _, entry := range entries {
		if !isArchive(entry) {
			continue
		}
		name := entry.Name()
		f := previous[name]
		if now := fingerprint(filepath.Join(s.importDir(), name)); now != f.fingerprint {
			f = importFile{fingerprint: now}
		}
		settled := f.scans > 0 || previous == nil
		firstTry := settled && f.err == nil
		retry := errors.Is(f.err, syscall.ENOSPC) && f.scans%retryScans == 0
		if before[name] == f.fingerprint {
			loaded[name] = f.fingerprint
		} else if ctx.Err() == nil && (firstTry || retry) {
			f.err = s.loadImport(ctx, name)
			if f.err == nil {
				loaded[name] = f.fingerprint
			}
		}
		if f.err != nil && f.scans == quietScans {
			s.cfg.Log.Error("cannot import image archive", "file", name, "err", f.err)
			s.cfg.Event(true, "ImageImportFailed", fmt.Sprintf("Import of %s failed: %v", name, f.err))
		}
		f.scans++
		files[name] = f
	}
	if !maps.Equal(before, loaded) {
		s.writeMu.Lock()
		s.mu.Lock()
		s.index.Imports = loaded
		s.dirty = true
		s.mu.Unlock()
		s.writeMu.Unlock()
		s.flush()
	}
	return files
}

// fingerprint returns a value that changes when the given file, or any file in the given directory
// tree, is written or replaced. It uses ctime because copy programs can preserve mtime.
func fingerprint(root string) string {
	if target, err := filepath.EvalSymlinks(root); err == nil {
		root = target
	}
	var files, bytes, changed int64
	// Ignore errors here. They are reported when the archive is imported.
	_ = filepath.Walk(root, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			bytes += info.Size()
			changed = max(changed, info.Sys().(*syscall.Stat_t).Ctim.Nano())
		}
		files++
		if files > maxArchiveFiles {
			return fs.SkipAll
		}
		return nil
	})
	return fmt.Sprint(files, bytes, changed)
}

func (s *Store) loadImport(ctx context.Context, name string) error {
	defaultName := strings.ToLower(name)
	for _, suffix := range []string{".gz", ".zst", ".tgz", ".tzst", ".tar", ".oci"} {
		defaultName = strings.TrimSuffix(defaultName, suffix)
	}
	images, err := s.importPath(ctx, filepath.Join(s.importDir(), name), defaultName)
	if err != nil {
		return err
	}
	var tags []string
	for _, img := range images {
		tags = append(tags, img.Tags...)
	}
	s.cfg.Log.Info("imported image archive", "file", name, "images", tags)
	s.cfg.Event(false, "ImageImported", fmt.Sprintf("Imported %s: %.500s", name, strings.Join(tags, ", ")))
	return nil
}

func (s *Store) importPath(ctx context.Context, path, defaultName string) ([]container.Image, error) {
	switch info, err := os.Stat(path); {
	case err != nil:
		return nil, err
	case info.IsDir():
		a, closeAll, err := openDir(path)
		if err != nil {
			return nil, err
		}
		defer closeAll()
		return s.importArchive(ctx, a, defaultName)
	case !info.Mode().IsRegular():
		return nil, errNotArchive
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	a, err := scanTar(f)
	if errors.Is(err, errNotArchive) { // the file may be a compressed archive
		return s.importStream(ctx, io.NewSectionReader(f, 0, math.MaxInt64), defaultName)
	}
	if err != nil {
		return nil, err
	}
	return s.importArchive(ctx, a, defaultName)
}

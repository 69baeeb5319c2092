package command

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/manifest"
)

// maxEntries limits the files and directories that a command looks at, in case -f names a huge tree
// by mistake. The search of skipped subdirectories has the same limit.
const maxEntries = 100_000

var errTooManyEntries = fmt.Errorf("more than %d files and directories", maxEntries)

// ErrNoManifests means that a directory after -f has no file to read.
var ErrNoManifests = errors.New("the directory has no *.yaml, *.yml or *.json files")

// listing is the result of expanding the arguments of -f.
type listing struct {
	// names has the files, URLs and "-", in the order in which they are read.
	names []string
	// subdirectories has those that the listing did not enter.
	subdirectories []string
	// brokenLinks has the links whose target is missing or can't be reached. Such a target may be a
	// directory with manifests.
	brokenLinks []string
	entries     int
}

// add adds an argument of -f. For a directory, it adds the manifests in it.
func (l *listing) add(name string, recursive bool) error {
	if name == "-" || isURL(name) {
		l.names = append(l.names, name)
		return nil
	}
	info, err := os.Stat(name)
	if err != nil {
		return fmt.Errorf("-f %s: %w: want a file, a directory, or - for stdin", name, errors.Unwrap(err))
	}
	if !info.IsDir() {
		l.names = append(l.names, name)
		return nil
	}
	before := len(l.names)
	if err := l.addDirectory(name, recursive); err != nil {
		return err
	}
	if len(l.names) == before {
		return fmt.Errorf("%s: %w", name, ErrNoManifests)
	}
	return nil
}

// addDirectory adds the manifests of a directory in name order. It never enters a hidden directory,
// because .git and .github have files of other programs. It never enters a link to a directory,
// because a link can form a loop or lead out of the tree.
func (l *listing) addDirectory(dir string, recursive bool) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	l.entries += len(entries)
	if l.entries > maxEntries {
		return fmt.Errorf("%s: %w: name a smaller directory with -f", dir, errTooManyEntries)
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		fileType := targetType(path, entry)
		switch {
		case recursive && entry.IsDir() && !isHidden(path):
			if err := l.addDirectory(path, recursive); err != nil {
				return err
			}
		case fileType.IsDir():
			l.subdirectories = append(l.subdirectories, path)
		case hasManifestExtension(path) && !fileType.IsRegular():
			return fmt.Errorf("%s: want a regular file, or a link to one", path)
		case hasManifestExtension(path):
			l.names = append(l.names, path)
		case fileType == fs.ModeSymlink:
			l.brokenLinks = append(l.brokenLinks, path)
		}
	}
	return nil
}

// targetType returns the type of a directory entry. For a link that works, it returns the type of
// the link's target.
func targetType(path string, entry fs.DirEntry) fs.FileMode {
	if entry.Type() == fs.ModeSymlink {
		if target, err := os.Stat(path); err == nil {
			return target.Mode().Type()
		}
	}
	return entry.Type()
}

func isHidden(path string) bool { return strings.HasPrefix(filepath.Base(path), ".") }

func hasManifestExtension(path string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(path))
}

// skipped returns a warning for each broken link, and for each subdirectory with a manifest that is
// missing from the listing. A manifest is not missing if another -f or a link has added it.
func (l *listing) skipped() (warnings []string) {
	for _, link := range l.brokenLinks {
		warnings = append(warnings, link+": warning: skipped this broken link, which may stand for a subdirectory: repair or remove it")
	}
	if len(l.subdirectories) == 0 {
		return warnings
	}
	s := search{seen: map[string]bool{}}
	for _, name := range l.names {
		s.seen[realPath(name)] = true
	}
	for _, dir := range l.subdirectories {
		found, err := s.hasManifest(dir, false)
		advice := fmt.Sprintf("to read it, add -f %s", dir)
		if info, err := os.Lstat(dir); err == nil && info.IsDir() && !isHidden(dir) {
			advice += ", or -R for apply and diff"
		}
		switch {
		case err != nil:
			warnings = append(warnings, fmt.Sprintf("%s: warning: skipped this subdirectory, which may have manifests: %v", dir, err))
		case found:
			warnings = append(warnings, fmt.Sprintf("%s: warning: skipped this subdirectory, which has manifests: %s", dir, advice))
		}
	}
	return warnings
}

// search looks for manifests in skipped subdirectories.
type search struct {
	// seen has the real paths of the files in the listing, and of the directories that the search
	// has entered.
	seen    map[string]bool
	entries int
}

// hasManifest reports whether there is an unseen manifest in dir or below it. The extension of a
// file decides, as it does for -R. Below a hidden directory, the file must also have an object that
// muster stores.
func (s *search) hasManifest(dir string, belowHidden bool) (bool, error) {
	resolved := realPath(dir)
	if s.seen[resolved] || filepath.Base(dir) == ".git" {
		return false, nil
	}
	s.seen[resolved] = true
	belowHidden = belowHidden || isHidden(dir)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return false, err
	}
	s.entries += len(entries)
	if s.entries > maxEntries {
		return false, errTooManyEntries
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		found := false
		switch fileType := targetType(path, entry); {
		case fileType.IsDir():
			found, err = s.hasManifest(path, belowHidden)
		case fileType.IsRegular() && hasManifestExtension(path) && !s.seen[realPath(path)]:
			found = !belowHidden || hasStoredKind(path)
		}
		if found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// hasStoredKind reports whether a file has an object of a kind that muster stores.
func hasStoredKind(path string) bool {
	text, err := object.ReadFile(path)
	if err != nil {
		return false
	}
	// A file that can't be decoded gives no objects.
	objects, _ := manifest.Decode(text, path, manifest.Options{SkipValidation: true})
	return slices.ContainsFunc(objects, func(x manifest.Object) bool { return x.StoredKind })
}

// realPath returns the absolute path without links. It returns its argument if there is no such
// file.
func realPath(path string) string {
	absolute, err := filepath.Abs(path)
	if err != nil {
		return path
	}
	resolved, err := filepath.EvalSymlinks(absolute)
	if err != nil {
		return path
	}
	return resolved
}

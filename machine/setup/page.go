package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// pageConfig is the client config that the package's ui.yaml names.
	pageConfig = "/var/lib/muster/ui/client.yaml"
	// pageTimeout limits how long a page that can't start delays the setup.
	pageTimeout = 30 * time.Second
)

// startPage enables and starts the page, and prints its link. The cluster works without a page, so
// a failure is only a warning. isNew is true if the coordinator has just joined or created its
// cluster.
func (m *machine) startPage(ctx context.Context, isNew bool) {
	ctx, cancel := context.WithTimeout(ctx, min(m.Timeout, pageTimeout))
	defer cancel()
	link, err := m.tryPage(ctx, isNew)
	if err != nil {
		remedy := fmt.Sprintf(`see "journalctl -u %s", fix the cause, and repeat this command with --reconfigure`, unit(page))
		warns(remedy, "%v", err).print(m.Stderr, "page")
		return
	}
	fmt.Fprintf(m.Stdout, "the page is running at %s\n", link)
}

func (m *machine) tryPage(ctx context.Context, isNew bool) (link string, err error) {
	if err := systemctl(ctx, "enable", unit(page)); err != nil {
		return "", err
	}
	if m.pageHasOwnCredentials() {
		fmt.Fprintln(m.Stdout, "the page keeps its own credentials, which are not renewed automatically: see docs/guides/status-page.md")
	} else if err := provideViewer(ctx, isNew); err != nil {
		return "", fmt.Errorf("the page has no credentials: %w", err)
	}
	// A running page may have old settings, or the addresses of an earlier cluster.
	if err := systemctl(ctx, "restart", unit(page)); err != nil {
		return "", errors.New("the page has not started")
	}
	return awaitLink(ctx)
}

// pageHasOwnCredentials reports whether an administrator has given the page a client config.
func (m *machine) pageHasOwnCredentials() bool {
	switch m.settings[page]["config"] {
	case identity.PageViewerFile:
		return false
	case pageConfig, "": // the setting is empty if ui.yaml is damaged
		target, _ := os.Readlink(pageConfig) // it fails for a regular file
		return exists(pageConfig) && target != identity.PageViewerFile
	}
	return true
}

// provideViewer links the page's client config to identity.PageViewerFile, and waits until the
// coordinator has written that. Only a new coordinator replaces an existing viewer, so a repeated
// setup does not undo a revocation.
func provideViewer(ctx context.Context, isNew bool) error {
	// systemd gives the directory to the page's user at the page's start.
	if err := os.MkdirAll(filepath.Dir(pageConfig), 0o700); err != nil {
		return err
	}
	if err := os.Symlink(identity.PageViewerFile, pageConfig); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if isNew || !exists(identity.PageViewerFile) {
		if err := identity.WriteKeyFile(identity.PageViewerFile, nil); err != nil {
			return err
		}
	}
	for {
		if info, err := os.Stat(identity.PageViewerFile); err == nil && info.Size() > 0 {
			return nil
		}
		if !wake.Sleep(ctx, pollInterval) {
			return fmt.Errorf("the coordinator has not written %s", identity.PageViewerFile)
		}
	}
}

// linkLine matches the line with which "muster ui" prints its link.
var linkLine = regexp.MustCompile(`(?m)^https?://\S+$`)

// awaitLink returns the link that the running page has printed. The unit's status text can't carry
// the link, because every user can read that.
func awaitLink(ctx context.Context) (string, error) {
	for {
		// If a command fails, its output has no link.
		id, _ := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property=InvocationID", unit(page)).Output()
		thisStart := "_SYSTEMD_INVOCATION_ID=" + strings.TrimSpace(string(id))
		log, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--output=cat", thisStart).Output()
		if link := linkLine.Find(log); link != nil {
			return string(link), nil
		}
		if !wake.Sleep(ctx, pollInterval) {
			return "", errors.New("the page has started, but its link is not in the journal")
		}
	}
}

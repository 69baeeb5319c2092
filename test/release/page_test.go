package release

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
)

const (
	pageGuide = "docs/guides/status-page.md"
	// proxyURL is the external-url of the guide.
	proxyURL = "https://ops.example.com/muster/"
	curl     = "curl --silent --show-error --fail --max-time 20 --noproxy '*' "
	// staleBanner is on a page that can't follow the cluster.
	staleBanner = `id="stale"`
)

var sharedLink = regexp.MustCompile(`http://127\.0\.0\.1:7707/\?token=\w+`)

// pageLink returns the shared link of the machine's page.
func (m *machine) pageLink() string {
	return "http://127.0.0.1:7707/?token=" + m.sh("cat /var/lib/muster/ui/token")
}

// awaitPage waits until a link, opened on the machine, shows a text.
func (m *machine) awaitPage(link, text string) {
	m.Helper()
	m.awaitBody(fmt.Sprintf("nsenter --net --target %s %s '%s'", m.init, curl, link), text)
}

// awaitBody waits until a script on the test's own machine prints a page with a text. The page must
// be current, unless the text is staleBanner.
func (m *machine) awaitBody(script, text string) {
	m.Helper()
	m.await("the page shows "+text, func() error {
		body, err := run(exec.Command("sh", "-ec", script))
		if err != nil {
			return err
		}
		isStale := strings.Contains(body, staleBanner) && text != staleBanner
		if isStale || !strings.Contains(body, text) {
			return fmt.Errorf("it shows %s", body)
		}
		return nil
	})
}

// newCheck creates a check, which only a page with live data can show. It returns the name.
func (m *machine) newCheck() (name string) {
	m.Helper()
	m.await("a check is created", func() error {
		name = fmt.Sprint("check-", time.Now().UnixMilli())
		_, err := m.try("muster create check " + name + " http://10.9.0.9/")
		return err
	})
	return name
}

// losePowerInTurn calls verify while each machine is off. It passes the other machines, and a check
// that is newer than the loss.
func losePowerInTurn(all []*machine, verify func(others []*machine, check string)) {
	for i, m := range all {
		others := []*machine{all[(i+1)%3], all[(i+2)%3]}
		m.awaitLines("muster get coordinators", 3, `(Leader|Follower) +yes +\d+ +yes`)
		began := time.Now()
		m.losePower()
		verify(others, others[0].newCheck())
		m.Logf("a new check is shown %.1f s after %s has lost power", time.Since(began).Seconds(), m.name)
		m.boot()
		m.awaitLines("systemctl is-active muster-ui", 1, "^active")
	}
}

func TestAfterTheTutorialAPageAnswersWhicheverMachineLosesPower(t *testing.T) {
	newNetwork(t)
	all := []*machine{installedMachine(t, 1), installedMachine(t, 2), installedMachine(t, 3)}
	m1, m2, m3 := all[0], all[1], all[2]
	m2.sh("echo 'title: Kept' >>/etc/muster/ui.yaml")
	links := map[*machine]string{m1: sharedLink.FindString(m1.sh(step(t, 2)))}
	join := m1.sh(step(t, 3))
	links[m2] = sharedLink.FindString(m2.sh(join))
	links[m3] = sharedLink.FindString(m3.sh(join))
	m3.sh(step(t, 4))
	m3.awaitHealthy()
	m1.sh(step(t, 5))
	m2.awaitPage(links[m2], "Kept")
	awaitPages := func(machines []*machine, check string) {
		for _, m := range machines {
			m.awaitPage(links[m], check)
		}
	}
	const access = `find /var/lib/muster/coordinator /var/lib/muster/agent/identity.pem -maxdepth 0 -readable 2>/dev/null
find /var/lib/muster/page -writable`
	if files := m1.sh("cd /; runuser -u muster-ui -- sh -c '" + access + "'"); files != "" {
		t.Errorf("the page has access to %s", files)
	}

	t.Log("the first page uses the coordinators that have joined later")
	m1.sh("systemctl stop muster-coordinator")
	awaitPages(all, m2.newCheck())
	m1.sh("systemctl start muster-coordinator")

	t.Log("each machine loses power")
	losePowerInTurn(all, awaitPages)
	m3.awaitHealthy()

	t.Log("the CA is rotated twice, and a revoked page stays out until the guide's request")
	const process = "systemctl show --property=MainPID muster-ui"
	before := m1.sh(process) + m3.sh(process)
	m1.sh("muster user revoke page:coordinator-m3")
	for range 2 {
		m1.sh("muster rotate start; muster rotate finish")
		awaitPages(all[:2], m1.newCheck())
	}
	m3.awaitPage(links[m3], staleBanner)
	m1.awaitLines("muster user list", 1, `^page:coordinator-m3 +\(revoked\)`)
	m3.sh(commands(t, pageGuide, "Credentials", 1)[0])
	awaitPages(all, m1.newCheck())
	if after := m1.sh(process) + m3.sh(process); after != before {
		t.Errorf("a page has restarted: %s, and then %s", before, after)
	}

	t.Log("one login at the guide's proxy lasts while each machine loses power")
	browser := startProxy(t, all)
	token := m1.sh(commands(t, pageGuide, "Act from a phone", 1)[0])
	m1.awaitBody(browser+"--location --data do=sign-in --data-urlencode token="+token+" "+proxyURL, "shop")
	losePowerInTurn(all, func(others []*machine, check string) {
		others[0].awaitBody(browser+proxyURL, check)
		// The proxy takes the pages in turn, and each must accept the login.
		others[0].awaitBody(strings.Repeat(browser+proxyURL+"\n", 6), check)
	})
}

// startProxy configures the pages and nginx as the guide says. It returns the beginning of a
// command that keeps cookies.
func startProxy(t *testing.T, all []*machine) (browser string) {
	guide := sh(t, "cat ../../"+pageGuide)
	blocks := regexp.MustCompile("```yaml\n([^`]*)```\n\n```nginx\n([^`]*)```").FindStringSubmatch(guide)
	if blocks == nil {
		t.Fatalf("%s has no settings for a proxy", pageGuide)
	}
	for i, m := range all {
		settings := strings.Replace(blocks[1], "10.9.0.1", fmt.Sprint("10.9.0.", i+1), 1)
		m.sh("echo '" + settings + "' >>/etc/muster/ui.yaml; systemctl restart muster-ui")
	}
	dir := t.TempDir()
	sh(t, "cd "+dir+"; openssl req -x509 -newkey ed25519 -nodes -subj /CN=ops.example.com -keyout tls.key -out tls.crt")
	config := "daemon off; master_process off; pid nginx.pid; events {} http { access_log off; " + blocks[2] + "}"
	if err := os.WriteFile(dir+"/nginx.conf", []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	nginx := exec.CommandContext(t.Context(), "nginx", "-e", "stderr", "-p", dir, "-c", "nginx.conf")
	nginx.Stderr = t.Output()
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nginx.Wait() })
	return curl + fmt.Sprintf("--resolve ops.example.com:443:10.9.0.9 --cacert %[1]s/tls.crt --cookie %[1]s/jar --cookie-jar %[1]s/jar ", dir)
}

func TestInitSucceedsWithABrokenPageAndKeepsExportedCredentials(t *testing.T) {
	newNetwork(t)
	m := installedMachine(t, 1)
	m.sh("echo 'logo: /missing.svg' >>/etc/muster/ui.yaml")
	if out := m.sh("muster init 2>&1"); !strings.Contains(out, "the page has not started") {
		t.Errorf("init has no warning: %s", out)
	}
	m.sh(`sed -i /missing.svg/d /etc/muster/ui.yaml
muster config export --role viewer --user page /var/lib/muster/ui; chown -R muster-ui: /var/lib/muster/ui
muster user revoke page:coordinator-m1`)
	m.awaitPage(sharedLink.FindString(m.sh("muster init --reconfigure")), m.newCheck())
}

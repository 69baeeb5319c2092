package handler

import (
	"cmp"
	"context"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/checks/database/databasetest"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// clientTimeout limits both muster's attempt and the server's own client.
const clientTimeout = 5 * time.Second

// installation is a real server, possibly behind a proxy, and a check of it.
type installation struct {
	*testing.T
	backend *databasetest.Server
	check   testCheck
}

// client returns the command with which the server's own client runs a query as the check's user.
// An empty query means muster's default.
func (i installation) client(ctx context.Context, query string) *exec.Cmd {
	target := must(url.Parse(i.check.target))
	var words []string
	switch target.Scheme {
	case check.SchemePostgres:
		words = []string{"psql", "-XAtw", i.check.target, "-c", cmp.Or(query, "SELECT 1")}
	case check.SchemeMySQL:
		words = []string{
			"mariadb", "--no-defaults", "-h", target.Hostname(), "-P", target.Port(), "-u", databasetest.User, databasetest.Database,
			"-Nse", cmp.Or(query, "SELECT 1"),
		}
	default:
		words = append([]string{"redis-cli", "-e", "-p", target.Port()}, strings.Fields(cmp.Or(query, "GET muster"))...)
	}
	cmd := exec.CommandContext(ctx, program(i, words[0]), words[1:]...)
	for _, name := range []string{"PGPASSWORD", "MYSQL_PWD", "REDISCLI_AUTH"} {
		cmd.Env = append(cmd.Env, name+"="+databasetest.Password)
	}
	return cmd
}

func (i installation) runClient(query string) (output []byte, isServed bool) {
	ctx, cancel := context.WithTimeout(i.Context(), clientTimeout)
	defer cancel()
	output, err := i.client(ctx, query).CombinedOutput()
	return output, err == nil
}

// compare tests that muster passes if the client is served, and fails otherwise.
func (i installation) compare(query string) {
	i.Helper()
	output, isServed := i.runClient(query)
	c := i.check.querying(query)
	c.Timeout = clientTimeout
	r := c.run()
	i.Logf("query %q\nclient: %.150q\nmuster: %s", query, output, summary(r))
	want := spec.OutcomeFailure
	if isServed {
		want = spec.OutcomeSuccess
	}
	if r.Outcome != want {
		i.Errorf("got %v, want %v", r.Outcome, want)
	}
}

// databaseFaults has functions that break an installation, by name.
type databaseFaults map[string]func(installation)

func administer(words ...string) func(installation) {
	return func(i installation) { i.backend.Admin(words...) }
}

func stopBackend(i installation) { i.backend.Stop() }

func freezeBackend(i installation) { i.backend.Signal(syscall.SIGSTOP) }

func lockPostgresFiles(i installation) {
	must(0, os.Chmod(i.backend.Dir+"/data/base", 0))
	i.Cleanup(func() { os.Chmod(i.backend.Dir+"/data/base", 0o700) })
}

// occupyPostgres takes one connection until the test ends.
func occupyPostgres(i installation) {
	sleeper := i.client(i.Context(), "SELECT pg_sleep(1000)")
	must(0, sleeper.Start())
	i.Cleanup(func() { sleeper.Wait() })
	waitFor(i.T, "a client", func() bool {
		return i.backend.Admin("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
	})
}

// fillBackend sets a limit of at most 10 connections, and opens more than that.
func fillBackend(setLimit ...string) func(installation) {
	return func(i installation) {
		i.backend.Admin(setLimit...)
		for range 12 {
			conn := must(net.Dial("tcp", i.backend.Address))
			i.Cleanup(func() { conn.Close() })
		}
	}
}

func losePrimary(i installation) {
	i.backend.Admin("CONFIG", "SET", "replica-serve-stale-data", "no")
	i.backend.Admin("REPLICAOF", "127.0.0.1", "1")
}

func changeRedisPassword(i installation) {
	i.backend.Stop()
	i.backend.Start("--requirepass", "other")
	i.backend.AwaitLog("eady to accept connections")
}

// compareWithClient gives each fault a new installation. It compares muster with the client before
// and after the fault, with and without the query. database_test.go has the documented exceptions.
func compareWithClient(t *testing.T, install func(*testing.T) installation, query string, faults databaseFaults) {
	if os.Getenv("MUSTER_REFERENCES") == "" {
		t.Skip("run make soak SUITE=verdicts")
	}
	t.Parallel()
	for name, cause := range faults {
		t.Run(name, func(t *testing.T) {
			i := install(t)
			if output, isServed := i.runClient(query); !isServed {
				t.Fatalf("the client fails without a fault: %s", output)
			}
			i.check.want(t, queryPasses)
			i.check.querying(query).want(t, queryPasses)
			cause(i)
			waitFor(t, "the fault's effect", func() bool {
				_, isServed := i.runClient(query)
				return !isServed
			})
			i.compare("")
			i.compare(query)
		})
	}
}

func TestPostgresPassesExactlyIfItsClientIsServed(t *testing.T) {
	install := func(t *testing.T) installation {
		s := databasetest.Postgres(t, nil)
		return installation{t, s, ofShop("postgres", s)}
	}
	compareWithClient(t, install, "SELECT id FROM orders", databaseFaults{
		"stopped":          stopBackend,
		"unreadable files": lockPostgresFiles,
		"lost grant":       administer("REVOKE ALL ON orders FROM monitor"),
		"changed password": administer("ALTER USER monitor PASSWORD 'other'"),
		"full": func(i installation) {
			occupyPostgres(i)
			i.backend.Admin("ALTER DATABASE shop CONNECTION LIMIT 1")
		},
	})
}

func TestPgBouncerPassesExactlyIfItsClientIsServed(t *testing.T) {
	install := func(t *testing.T) installation {
		s := databasetest.Postgres(t, nil)
		pooler := databasetest.PgBouncer(t, s, "pool_mode = transaction", "default_pool_size = 1", "query_wait_timeout = 2")
		return installation{t, s, ofShop("postgres", pooler)}
	}
	const disconnect = "; COMMIT; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'monitor'"
	compareWithClient(t, install, "SELECT id FROM orders", databaseFaults{
		"stopped backend":       stopBackend,
		"full pool":             occupyPostgres,
		"lost grant":            administer("REVOKE ALL ON orders FROM monitor"),
		"lost right to connect": administer("REVOKE CONNECT ON DATABASE shop FROM public" + disconnect),
		"changed password":      administer("ALTER USER monitor PASSWORD 'other'" + disconnect),
	})
}

func TestMariaDBPassesExactlyIfItsClientIsServed(t *testing.T) {
	install := func(t *testing.T) installation {
		s := databasetest.MariaDB(t, nil)
		return installation{t, s, ofShop("mysql", s)}
	}
	compareWithClient(t, install, "SELECT id FROM orders", databaseFaults{
		"frozen":         freezeBackend,
		"full":           fillBackend("SET GLOBAL max_connections = 10"),
		"lost grant":     administer("REVOKE ALL ON shop.* FROM monitor"),
		"locked account": administer("ALTER USER monitor ACCOUNT LOCK"),
		"lost file": func(i installation) {
			i.backend.Admin("ALTER TABLE shop.orders ENGINE = MyISAM; FLUSH TABLES")
			must(0, os.Remove(i.backend.Dir+"/data/shop/orders.MYD"))
		},
	})
}

func TestRedisPassesExactlyIfItsClientIsServed(t *testing.T) {
	install := func(t *testing.T) installation {
		s := databasetest.Redis(t, nil)
		return installation{t, s, withLogin("redis://"+s.Address, databasetest.Password)}
	}
	compareWithClient(t, install, "LLEN jobs", databaseFaults{
		"full":             fillBackend("CONFIG", "SET", "maxclients", "10"),
		"lost primary":     losePrimary,
		"lost keys":        administer("ACL", "SETUSER", "default", "resetkeys"),
		"lost commands":    administer("ACL", "SETUSER", "default", "-@all", "+get"),
		"changed password": changeRedisPassword,
	})
}

func TestTwemproxyPassesExactlyIfItsClientIsServed(t *testing.T) {
	install := func(t *testing.T) installation {
		s := databasetest.Redis(t, nil)
		return installation{t, s, withLogin("redis://"+databasetest.Twemproxy(t, s).Address, databasetest.Password)}
	}
	compareWithClient(t, install, "LLEN jobs", databaseFaults{
		"stopped backend":  stopBackend,
		"frozen backend":   freezeBackend,
		"lost primary":     losePrimary,
		"lost grant":       administer("ACL", "SETUSER", "default", "-llen"),
		"changed password": changeRedisPassword,
	})
}

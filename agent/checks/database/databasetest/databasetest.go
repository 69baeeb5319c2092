// Package databasetest starts real database servers for tests. A server listens on a free port of
// 127.0.0.1, has its files in a temporary directory, and ends with the test. If the test runs as
// root, the server runs as the user nobody.
package databasetest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// Each server has the account User with Password. Each SQL server has Database, with the table
// "orders (id int)" and one row with the id 7.
// User may read and write that table. The password has characters that need escapes in URLs,
// connection strings and shells.
const (
	User     = "monitor"
	Password = `p@ss: /+=&ä$x`
	Database = "shop"
)

const (
	nobody = 65534
	// patience limits each wait for a server, even on a busy machine.
	patience = 2 * time.Minute
)

// Server is a server's process with its directory.
type Server struct {
	// Address is "127.0.0.1:PORT".
	Address, Port string
	// Dir is the working directory of the server.
	Dir string

	t *testing.T
	// owner is the user of the server, or nil for the test's own user.
	owner *syscall.Credential
	// server is the server's command line. It writes readyLine to its log when it accepts
	// connections. stopSignal ends it at once.
	server     []string
	readyLine  string
	stopSignal syscall.Signal
	// client is the command line of an administrator's client, without the statement.
	client  []string
	process *os.Process
	ended   chan struct{}
}

// Files has the contents of files by their names. A server finds them in its directory.
type Files map[string]string

func newServer(t *testing.T, files Files) *Server {
	t.Helper()
	testenv.Slow(t, "starts a database server")
	// Other users can't enter the parent of t.TempDir.
	dir, err := os.MkdirTemp("", "database")
	s := &Server{Dir: dir, t: t, stopSignal: syscall.SIGKILL}
	s.must(err)
	t.Cleanup(func() {
		s.Stop()
		os.RemoveAll(dir)
	})
	// The root of a user namespace can't give a directory away, so try it. The user nobody can, but
	// it may not set its credentials.
	if os.Geteuid() == 0 && os.Chown(dir, nobody, nobody) == nil {
		s.owner = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	for name, content := range files {
		s.WriteFile(name, content)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	s.must(err)
	defer listener.Close()
	s.Address = listener.Addr().String()
	_, s.Port, _ = strings.Cut(s.Address, ":")
	return s
}

func (s *Server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// WriteFile writes a file in the server's directory, which only the server's user can read.
func (s *Server) WriteFile(name, content string) {
	s.t.Helper()
	path := filepath.Join(s.Dir, name)
	s.must(os.WriteFile(path, []byte(content), 0o600))
	if s.owner != nil {
		s.must(os.Chown(path, nobody, nobody))
	}
}

func (s *Server) command(words ...string) *exec.Cmd {
	cmd := exec.Command(testenv.Program(s.t, words[0]), words[1:]...)
	cmd.Dir = s.Dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.Dir, "LC_ALL=C.UTF-8"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.owner}
	return cmd
}

func (s *Server) run(words ...string) string {
	s.t.Helper()
	out, err := s.command(words...).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%q: %v\n%s\n%s", words, err, out, s.Log())
	}
	return strings.TrimSpace(string(out))
}

// Admin runs SQL or a command of Redis as the administrator, and returns the output. For Redis,
// each word is an argument.
func (s *Server) Admin(words ...string) string {
	s.t.Helper()
	return s.run(append(s.client, words...)...)
}

// Start starts the stopped server with a new log and more arguments. It does not wait for the
// server.
func (s *Server) Start(arguments ...string) {
	s.t.Helper()
	log, err := os.Create(filepath.Join(s.Dir, "log"))
	s.must(err)
	defer log.Close()
	cmd := s.command(append(s.server, arguments...)...)
	cmd.Stdout, cmd.Stderr = log, log
	s.must(cmd.Start())
	ended := make(chan struct{})
	s.process, s.ended = cmd.Process, ended
	go func() {
		_ = cmd.Wait()
		close(ended)
	}()
}

func (s *Server) startAndWait() *Server {
	s.t.Helper()
	s.Start()
	s.AwaitLog(s.readyLine)
	return s
}

// Signal sends a signal to the server.
func (s *Server) Signal(signal syscall.Signal) { s.must(s.process.Signal(signal)) }

// Stop ends the server, if it runs.
func (s *Server) Stop() {
	if s.process != nil {
		_ = s.process.Signal(s.stopSignal)
		<-s.ended
	}
}

// Log returns what the server has logged since its start.
func (s *Server) Log() string {
	log, _ := os.ReadFile(filepath.Join(s.Dir, "log"))
	return string(log)
}

// AwaitLog waits until the server's log contains a text.
func (s *Server) AwaitLog(text string) {
	s.t.Helper()
	timeout := time.After(patience)
	for {
		if strings.Contains(s.Log(), text) {
			return
		}
		select {
		case <-s.ended:
			s.t.Fatalf("the server has ended before it logged %q:\n%s", text, s.Log())
		case <-timeout:
			s.t.Fatalf("the server has not logged %q:\n%s", text, s.Log())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

const createOrders = "CREATE TABLE orders (id int); INSERT INTO orders VALUES (7);"

// Postgres starts PostgreSQL with more arguments, such as "--ssl=on". Its data is in the
// subdirectory "data". The file "hba", if there is one, has rules for TCP connections. By default,
// they need SCRAM.
func Postgres(t *testing.T, files Files, arguments ...string) *Server {
	t.Helper()
	s := newServer(t, files)
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(found) == 0 {
		testenv.Unavailable(t, "PostgreSQL is missing: run make ci STAGE=tools")
	}
	bin := filepath.Dir(found[len(found)-1])
	s.run(bin+"/initdb", "--no-sync", "--username=admin", "--auth=trust", "data")
	s.WriteFile("data/pg_hba.conf", "local all all trust\n"+files["hba"]+"\nhost all all all scram-sha-256\n")
	s.server = append([]string{
		bin + "/postgres", "-D", "data", "-h", "127.0.0.1", "-p", s.Port, "-k", s.Dir, "--fsync=off", "--shared_buffers=8MB",
	}, arguments...)
	s.readyLine, s.stopSignal = "ready to accept connections", syscall.SIGINT
	s.client = []string{bin + "/psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", s.Dir, "-p", s.Port, "-U", "admin"}
	s.startAndWait()
	s.Admin("-d", "postgres", "-c", "CREATE DATABASE "+Database)
	s.client = append(s.client, "-d", Database, "-c")
	s.Admin(fmt.Sprintf("%s CREATE USER %s PASSWORD '%s'; GRANT ALL ON orders TO %[2]s", createOrders, User, Password))
	return s
}

// PgBouncer starts PgBouncer in front of Database of a PostgreSQL server. settings has more lines
// for the section [pgbouncer].
func PgBouncer(t *testing.T, backend *Server, settings ...string) *Server {
	t.Helper()
	s := newServer(t, Files{"users": fmt.Sprintf("%q %q\n", User, Password)})
	s.WriteFile("pgbouncer.ini", strings.Join(append([]string{
		"[databases]", Database + " = host=127.0.0.1 port=" + backend.Port,
		"[pgbouncer]", "listen_addr = 127.0.0.1", "listen_port = " + s.Port, "unix_socket_dir =",
		"auth_type = scram-sha-256", "auth_file = users",
	}, settings...), "\n"))
	s.server, s.readyLine = []string{"pgbouncer", "pgbouncer.ini"}, "process up"
	return s.startAndWait()
}

// MariaDB starts MariaDB with more arguments.
func MariaDB(t *testing.T, files Files, arguments ...string) *Server {
	t.Helper()
	s := newServer(t, files)
	// At its start, MariaDB 10.11 deletes all temporary tables in its tmpdir, also those of other
	// servers. So each server gets its own.
	options := []string{
		"--no-defaults", "--datadir=" + s.Dir + "/data", "--tmpdir=" + s.Dir, "--innodb-log-file-size=4M", "--innodb-buffer-pool-size=8M",
	}
	s.run(append(append([]string{"mariadb-install-db"}, options...), "--auth-root-authentication-method=normal", "--skip-test-db")...)
	// In a user namespace, the server runs as root. For any other user, it ignores --user.
	s.server = append(append([]string{"mariadbd"}, options...), "--user=root")
	return s.startMySQL(arguments)
}

// MySQL starts Oracle's MySQL with more arguments. User has the login method caching_sha2_password.
func MySQL(t *testing.T, files Files, arguments ...string) *Server {
	t.Helper()
	s := newServer(t, files)
	s.server = []string{
		"/usr/local/lib/mysql-server/bin/mysqld", "--no-defaults", "--datadir=" + s.Dir + "/data", "--innodb-redo-log-capacity=8M",
		"--innodb-buffer-pool-size=32M", "--innodb-doublewrite=OFF", "--innodb-flush-method=nosync", "--skip-log-bin", "--tmpdir=" + s.Dir,
	}
	s.run(append(s.server, "--initialize-insecure")...)
	return s.startMySQL(append(arguments, "--mysqlx=OFF", "--performance-schema=OFF"))
}

func (s *Server) startMySQL(arguments []string) *Server {
	s.t.Helper()
	socket := "--socket=" + s.Dir + "/socket"
	// Tests fill the server with connections that never log in. By default, the server closes those
	// after 10 seconds.
	s.server = append(append(s.server, "--bind-address=127.0.0.1", "--port="+s.Port, socket, "--connect-timeout=600"), arguments...)
	s.readyLine = "ready for connections"
	s.client = []string{"mariadb", "--no-defaults", "--default-character-set=utf8mb4", "-Ns", "-uroot", socket, "-e"}
	s.startAndWait()
	s.Admin(fmt.Sprintf("CREATE DATABASE %s; USE %[1]s; %s CREATE USER %s IDENTIFIED BY '%s'; GRANT ALL ON %[1]s.* TO %[3]s",
		Database, createOrders, User, Password))
	return s
}

// Redis starts Redis with more arguments. Password is also that of the default user. User may only
// run PING and commands that read.
func Redis(t *testing.T, files Files, arguments ...string) *Server {
	t.Helper()
	s := newServer(t, files)
	s.server = append([]string{
		"redis-server", "--bind", "127.0.0.1", "--port", s.Port, "--unixsocket", "socket", "--save", "", "--requirepass", Password,
		"--user", User, "on", ">" + Password, "~*", "+@read", "+ping",
	}, arguments...)
	s.readyLine = "eady to accept connections"
	s.client = []string{"redis-cli", "-e", "-s", "socket", "--no-auth-warning", "-a", Password}
	return s.startAndWait()
}

// Sentinel starts Redis Sentinel, which watches no server. It has only the default user, with
// Password.
func Sentinel(t *testing.T) *Server {
	t.Helper()
	s := newServer(t, Files{"sentinel.conf": ""})
	s.server = []string{"redis-server", "sentinel.conf", "--sentinel", "--bind", "127.0.0.1", "--port", s.Port, "--requirepass", Password}
	s.readyLine = "Sentinel ID is"
	return s.startAndWait()
}

// Twemproxy starts twemproxy in front of a Redis server. It has no users, and asks for Password.
func Twemproxy(t *testing.T, backend *Server) *Server {
	t.Helper()
	s := newServer(t, nil)
	s.WriteFile("pools.yml", fmt.Sprintf("pool:\n  listen: %s\n  redis: true\n  redis_auth: %q\n  servers:\n  - %s:1\n",
		s.Address, Password, backend.Address))
	// The statistics can't be turned off, so they get the same port on another address.
	s.server = []string{"nutcracker", "--conf-file=pools.yml", "--output=nutcracker.log", "--stats-addr=127.0.0.2", "--stats-port=" + s.Port}
	s.Start()
	// twemproxy logs nothing when it begins to listen.
	end := time.Now().Add(patience)
	for time.Now().Before(end) {
		if conn, err := net.Dial("tcp", s.Address); err == nil {
			conn.Close()
			return s
		}
		time.Sleep(20 * time.Millisecond)
	}
	t.Fatalf("twemproxy does not listen:\n%s", s.Log())
	return nil
}

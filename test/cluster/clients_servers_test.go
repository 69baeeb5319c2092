package cluster

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/test/bench/outage"
)

// servicePort differs from the ports of the servers, so a cluster IP translates both the address
// and the port.
const servicePort = "1000"

// serverProgram describes how to run a server from Debian, and how to use it.
type serverProgram struct {
	program, port string
	// script starts the server. $INSTANCE is NODE.EPOCH, and the server gives that name to its
	// clients.
	script string
	// probe is the shell command of the exec probes.
	probe string
	// waits is empty if no client of this server only waits.
	sends, waits outage.Protocol
	// crash is a regular expression for the lines that the server logs after a crash of one of its
	// processes.
	crash string
}

var postgresProgram = serverProgram{
	program: "postgres", port: "5432", sends: outage.PostgresInsert, waits: outage.PostgresListen,
	script: `export PGDATA=/mnt/data/db
if [ ! -e $PGDATA ]; then
  initdb -N -U postgres -A trust --no-locale
  echo 'host all all all trust' >>$PGDATA/pg_hba.conf
  echo 'create table orders (id uuid)' | postgres --single postgres
fi
exec postgres -h '*' -k /tmp -c shared_buffers=8MB -c dynamic_shared_memory_type=mmap \
  -c cluster_name=$INSTANCE -c log_line_prefix="instance $INSTANCE %m " -c log_connections=on`,
	probe: "pg_isready -h 127.0.0.1 -U postgres -t 10",
	crash: "PANIC|terminated by signal|exited with exit code|terminating any other active",
}

var redisProgram = serverProgram{
	program: "redis", port: "6379", sends: outage.RedisPublish, waits: outage.RedisSubscribe,
	script: `exec redis-server --protected-mode no --save '' --dir /tmp --dbfilename $INSTANCE`,
	probe:  "redis-cli ping | grep -q PONG",
	crash:  "BUG REPORT|crashed by signal",
}

var nginxProgram = serverProgram{
	program: "nginx", port: "8080", sends: outage.HTTPGet,
	script: `cat >/tmp/nginx.conf <<END
daemon off; pid /tmp/nginx.pid; error_log stderr notice; events {}
http {
  client_body_temp_path /tmp/t; proxy_temp_path /tmp/t; fastcgi_temp_path /tmp/t; uwsgi_temp_path /tmp/t; scgi_temp_path /tmp/t;
  access_log off; keepalive_requests 1000000; keepalive_timeout 1h;
  server { listen 8080; return 200 $INSTANCE; }
}
END
exec /usr/sbin/nginx -e stderr -c /tmp/nginx.conf`,
	probe: "curl -fsS http://127.0.0.1:8080/ | grep -q node",
	crash: `\[(emerg|alert|crit)\]|exited on signal`,
}

// debianServer is a workload with one pod. It has the Services NAME and NAME-headless, and all its
// instances append to one log.
type debianServer struct {
	serverProgram
	name     string
	survives bool
	// fenced gives the pod that failover class, and a shared claim. The other pods are fast.
	fenced bool
}

var debianServers = []debianServer{
	{serverProgram: postgresProgram, name: "postgres", fenced: true},
	{serverProgram: redisProgram, name: "redis"},
	{serverProgram: nginxProgram, name: "nginx"},
	{serverProgram: redisProgram, name: "surviving-redis", survives: true},
	{serverProgram: nginxProgram, name: "surviving-nginx", survives: true},
}

func nodeOfInstance(instance string) string {
	node, _, _ := strings.Cut(instance, ".")
	return node
}

const debianServerManifest = `---
apiVersion: v1
kind: Service
metadata: {name: <name>}
spec: {type: NodePort, selector: {app: <name>}, ports: [{port: ` + servicePort + `, targetPort: <port>}]}
---
apiVersion: v1
kind: Service
metadata: {name: <name>-headless}
spec: {clusterIP: None, selector: {app: <name>}, ports: [{port: <port>}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: <name>}
spec:
  selector: {matchLabels: {app: <name>}}
  template:
    metadata: {labels: {app: <name>, program: <program>}, annotations: {muster.dev/failover: <class>}}
    spec:
      securityContext: {runAsUser: 65534}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [<nodes>]}]}]
      volumes: [{name: logs, hostPath: {path: "<logs>"}}, {name: data, <data>}]
      containers:
      - name: main
        command: [sh, -ec, <script>]
        env: [{name: PATH, value: "<bin>:/usr/bin:/bin"}, {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: logs, mountPath: /tmp/logs}, {name: data, mountPath: /mnt/data}]
        startupProbe: {exec: {command: [sh, -c, "<probe>"]}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 120}
        readinessProbe: {exec: {command: [sh, -c, "<probe>"]}, periodSeconds: 2, timeoutSeconds: 10}
        livenessProbe: {exec: {command: [sh, -c, "<probe>"]}, periodSeconds: 5, timeoutSeconds: 10}
`

func (s *clientScenario) serverManifest(server debianServer) string {
	nodes := firstVictim + ", " + secondVictim
	if server.survives {
		nodes = survivorsNode
	}
	class := "fast"
	data := "emptyDir: {}"
	if server.fenced {
		class = "fenced"
		data = "persistentVolumeClaim: {claimName: postgres}"
	}
	script := "exec >>/tmp/logs/" + server.name + ` 2>&1
INSTANCE=$NODE.$MUSTER_EPOCH
echo "instance $INSTANCE starts"
` + server.script
	return strings.NewReplacer(
		"<name>", server.name, "<program>", server.program, "<port>", server.port, "<probe>", server.probe,
		"<script>", fmt.Sprintf("%q", script), "<class>", class, "<data>", data, "<nodes>", nodes, "<logs>", s.logs, "<bin>", s.postgresBin,
	).Replace(debianServerManifest)
}

// startServers starts the surviving servers on survivorsNode, and the others on firstVictim.
func (s *clientScenario) startServers() {
	manifests := []string{`apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: postgres}
spec: {storageClassName: shared, accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: all-nginx}
spec: {selector: {program: nginx}, ports: [{port: ` + servicePort + `, targetPort: ` + nginxProgram.port + `}]}
`}
	for _, server := range debianServers {
		manifests = append(manifests, s.serverManifest(server))
		s.t.Cleanup(func() {
			if s.t.Failed() {
				s.t.Logf("the log of %s:\n%s", server.name, tail(filepath.Join(s.logs, server.name)))
			}
		})
	}
	s.Muster("cordon", secondVictim)
	s.Apply(strings.Join(manifests, ""))
	s.Eventually(2*time.Minute, "the servers are ready", func() bool { return s.running("", len(debianServers)) })
	s.Muster("uncordon", secondVictim)
}

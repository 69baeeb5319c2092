version: "2"

run:
  timeout: 30m

linters:
  default: none
  enable:
    - depguard
    - errcheck
    - errorlint
    - forbidigo
    - godot
    - govet
    - ineffassign
    - lll
    - modernize
    - nolintlint
    - sloglint
    - staticcheck
    - unused
  settings:
    errorlint:
      errorf-multi: true
    godot:
      scope: declarations
      exclude: ['^ ?goverter:']
    lll:
      line-length: 140
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      checks: [all, -ST*, -QF*]
    sloglint:
      no-global: all
      static-msg: true
      msg-style: lowercased
      key-naming-case: snake
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - os.Remove
        - os.RemoveAll
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|AfterFunc|NewTimer|NewTicker|Tick)$
          msg: pure packages take the time as an argument
    depguard:
      rules:
        pure:
          list-mode: strict
          files:
            - "${base-path}/agent/pod/*.go"
            - "${base-path}/agent/probing/health/*.go"
            - "${base-path}/coordinator/alert/delivery/*.go"
            - "${base-path}/coordinator/alert/rules/*.go"
            - "${base-path}/coordinator/checks/deadline/*.go"
            - "${base-path}/coordinator/checks/paths/*.go"
            - "${base-path}/coordinator/checks/push/*.go"
            - "${base-path}/coordinator/uptime/report/*.go"
            - "${base-path}/coordinator/checks/series/*.go"
            - "${base-path}/coordinator/uptime/*.go"
            - "${base-path}/coordinator/troubles/trouble/*.go"
            - "${base-path}/coordinator/checks/verdict/*.go"
            - "${base-path}/coordinator/checks/voters/*.go"
            - "${base-path}/coordinator/leader/claims/*.go"
            - "${base-path}/coordinator/leader/connectivity/*.go"
            - "${base-path}/coordinator/leader/departure/*.go"
            - "${base-path}/coordinator/leader/ephemeral/*.go"
            - "${base-path}/coordinator/failover/*.go"
            - "${base-path}/coordinator/placement/*.go"
            - "${base-path}/coordinator/problems/*.go"
            - "${base-path}/coordinator/network/podnet/*.go"
            - "${base-path}/coordinator/api/disruption/*.go"
            - "${base-path}/coordinator/restarts/restartlimit/*.go"
            - "${base-path}/coordinator/workload/*.go"
            - "${base-path}/internal/model/check/*.go"
            - "${base-path}/internal/model/scalein/*.go"
            - "${base-path}/internal/model/schedule/*.go"
            - "${base-path}/internal/model/silence/*.go"
            - "${base-path}/internal/model/spec/*.go"
            - "${base-path}/internal/model/validation/*.go"
            - "${base-path}/internal/probelint/*.go"
            - "${base-path}/integrations/kubeclient/core/*.go"
            - "${base-path}/integrations/operator/failover/plan/*.go"
            - "${base-path}/internal/diagnosis/*.go"
            - "${base-path}/internal/excerpt/*.go"
            - "${base-path}/internal/fence/*.go"
            - "!$test"
          allow:
            - $gostd
            - github.com/musterhq/muster/internal/model/check
            - github.com/musterhq/muster/internal/model/scalein
            - github.com/musterhq/muster/internal/model/schedule
            - github.com/musterhq/muster/internal/model/spec
            - github.com/musterhq/muster/internal/model/validation
            - github.com/musterhq/muster/internal/excerpt
            - github.com/musterhq/muster/coordinator/checks/deadline
            - github.com/musterhq/muster/coordinator/checks/paths
            - github.com/musterhq/muster/coordinator/checks/push
            - github.com/musterhq/muster/coordinator/checks/series
            - github.com/musterhq/muster/coordinator/ordered
            - github.com/musterhq/muster/coordinator/problems
            - github.com/musterhq/muster/coordinator/uptime
            - github.com/musterhq/muster/coordinator/checks/verdict
            - github.com/musterhq/muster/coordinator/checks/voters
            - github.com/musterhq/muster/integrations/kubeclient/core
            - github.com/dustin/go-humanize/english
            - github.com/robfig/cron/v3 # only its parser is used
            - golang.org/x/net/idna
          deny:
            - pkg: context
              desc: pure packages must not block
            - pkg: log
              desc: pure packages must not log
            - pkg: log/slog
              desc: pure packages must not log
            - pkg: net/http
              desc: pure packages must not perform I/O
            - pkg: os
              desc: pure packages must not perform I/O
        fence:
          files: ["${base-path}/internal/fence/*.go", "!$test"]
          deny:
            - pkg: github.com/musterhq/muster
              desc: the fence is in the supervisor binary and imports the standard library only
        proc:
          list-mode: strict
          files: ["${base-path}/internal/sys/proc/*.go", "!$test"]
          allow:
            - $gostd
            - golang.org/x/sys
        tiny:
          list-mode: strict
          files: ["${base-path}/agent/supervisor/*.go", "${base-path}/cmd/muster-supervisor/*.go", "!$test"]
          allow:
            - $gostd
            - golang.org/x/sys
            - github.com/musterhq/muster/internal/fence
            - github.com/musterhq/muster/internal/sys/atomicfile
            - github.com/musterhq/muster/internal/sys/dirtree
            - github.com/musterhq/muster/internal/sys/proc
            - github.com/musterhq/muster/internal/wake
            - github.com/musterhq/muster/agent/supervisor
            - github.com/musterhq/muster/agent/guard
          deny:
            - pkg: net/http
              desc: too large for the supervisor binary
            - pkg: crypto
              desc: too large for the supervisor binary
            - pkg: encoding/gob
              desc: too large for the supervisor binary
        agent:
          files: ["${base-path}/agent/**"]
          deny:
            - pkg: github.com/musterhq/muster/coordinator
              desc: agent and coordinator never import each other
        runtime:
          files:
            - "${base-path}/agent/**"
            - "!${base-path}/agent/runtime.go"
            - "!${base-path}/agent/container/**"
            - "!${base-path}/agent/image/**"
            - "!$test"
          deny:
            - pkg: github.com/musterhq/muster/agent/container/process
              desc: the agent uses container.Runtime; only agent/runtime.go builds one
            - pkg: github.com/musterhq/muster/agent/image$
              desc: the agent uses container.Images; only agent/runtime.go builds the store
        container:
          files: ["${base-path}/agent/container/**", "!$test"]
          deny:
            - pkg: github.com/musterhq/muster/agent/dns
              desc: the runtime gets a pod's resolv.conf through its PodConfig
        runner:
          files: ["${base-path}/agent/podconfig/*.go", "${base-path}/agent/container/**", "${base-path}/cmd/muster/**"]
          deny:
            - pkg: github.com/musterhq/muster/agent/runner
              desc: the runner is above podconfig and the runtime, and the commands need only agent/podconfig
        coordinator:
          files: ["${base-path}/coordinator/**"]
          deny:
            - pkg: github.com/musterhq/muster/agent
              desc: agent and coordinator never import each other
        internal:
          files: ["${base-path}/internal/**"]
          deny:
            - pkg: github.com/musterhq/muster/coordinator
              desc: internal is the lowest layer
            - pkg: github.com/musterhq/muster/agent
              desc: internal is the lowest layer
            - pkg: github.com/musterhq/muster/loadtest
              desc: internal is the lowest layer
        servers:
          files:
            - "${base-path}/agent/**"
            - "${base-path}/coordinator/**"
            - "${base-path}/client/**"
            - "${base-path}/internal/**"
          deny:
            - pkg: github.com/musterhq/muster/ui
              desc: the applications are above the servers, the client and internal
            - pkg: github.com/musterhq/muster/integrations
              desc: the applications are above the servers, the client and internal
            - pkg: github.com/musterhq/muster/machine
              desc: the applications are above the servers, the client and internal
        applications:
          files: ["${base-path}/ui/**", "${base-path}/integrations/**", "!$test"]
          deny:
            - pkg: github.com/musterhq/muster/agent
              desc: the page and the integrations reach muster only through its API
            - pkg: github.com/musterhq/muster/coordinator
              desc: the page and the integrations reach muster only through its API
            - pkg: github.com/musterhq/muster/machine
              desc: the page and the integrations reach muster only through its API
            - pkg: github.com/musterhq/muster/loadtest
              desc: the page and the integrations reach muster only through its API
        macos:
          list-mode: lax
          files:
            - "${base-path}/cmd/muster/**"
            - "!${base-path}/cmd/muster/platform_linux.go"
            - "!${base-path}/cmd/muster/dev/*.go"
            - "!${base-path}/cmd/muster/load/*.go"
            - "!${base-path}/cmd/muster/machine/*.go"
            - "!${base-path}/cmd/muster/proberun/*.go"
            - "!${base-path}/cmd/muster/server/*.go"
            - "!$test"
          allow:
            - github.com/musterhq/muster/coordinator/backup/snapshot # the format of the file
          deny:
            - pkg: github.com/musterhq/muster/agent
              desc: the commands that only call the API also compile for macOS
            - pkg: github.com/musterhq/muster/coordinator
              desc: the commands that only call the API also compile for macOS
            - pkg: github.com/musterhq/muster/loadtest
              desc: the commands that only call the API also compile for macOS
            - pkg: github.com/musterhq/muster/machine
              desc: the commands that only call the API also compile for macOS
        cobra:
          files: ["!${base-path}/cmd/**", "!${base-path}/test/bench/**"]
          deny:
            - pkg: github.com/spf13/cobra
              desc: commands belong in cmd; an application offers Run and a Config
        commands:
          files: ["${base-path}/cmd/**", "!${base-path}/cmd/muster/cli/command/*.go", "!$test"]
          deny:
            - pkg: net/http
              desc: cmd has only flags, calls and output; an application gets a package outside
            - pkg: html/template
              desc: cmd has only flags, calls and output; an application gets a package outside
        cmd:
          files: ["!${base-path}/cmd/**", "!${base-path}/test/bench/*.go", "!${base-path}/test/bench/peers/*_test.go"]
          deny:
            - pkg: github.com/musterhq/muster/cmd
              desc: the command line is the top layer
        bench:
          files: ["!$test", "!${base-path}/test/**"]
          deny:
            - pkg: github.com/musterhq/muster/test
              desc: benchmarks and simulated hosts are not part of the binary
        gen:
          files:
            - "!$test"
            - "!${base-path}/gen/**"
            - "!${base-path}/proto/httpapi/*.go"
            - "!${base-path}/internal/model/wire/*.go"
            - "!${base-path}/internal/model/kind/*.go"
            - "!${base-path}/internal/model/kind/display/*.go"
            - "!${base-path}/client/*.go"
            - "!${base-path}/cmd/muster/**"
            - "!${base-path}/ui/**"
            - "!${base-path}/integrations/**"
            - "!${base-path}/machine/**"
            - "!${base-path}/internal/apicall/**"
            - "!${base-path}/internal/apply/*.go"
            - "!${base-path}/loadtest/**"
            - "!${base-path}/test/bench/**"
            - "!${base-path}/agent/session/*.go"
            - "!${base-path}/agent/checks/stream.go"
            - "!${base-path}/agent/checks/voter.go"
            - "!${base-path}/agent/*.go"
            - "!${base-path}/coordinator/*.go"
            - "!${base-path}/coordinator/api/*.go"
            - "!${base-path}/coordinator/checks/*.go"
            - "!${base-path}/coordinator/agentapi/*.go"
            - "!${base-path}/coordinator/checks/ping/*.go"
            - "!${base-path}/coordinator/peers/*.go"
            - "!${base-path}/coordinator/renewals/*.go"
            - "!${base-path}/coordinator/store/etcd/*.go"
            - "!${base-path}/internal/locator/*.go"
          deny:
            - pkg: github.com/musterhq/muster/gen
              desc: use the types of internal/model/spec; proto types are for the API and the store
        k8s:
          files:
            - "!${base-path}/internal/model/manifest/*.go"
            - "!${base-path}/internal/model/kind/*.go"
            - "!${base-path}/internal/jsonassert/*.go"
            - "!${base-path}/cmd/muster/cli/output/*.go"
            - "!${base-path}/integrations/kubeclient/*.go"
            - "!${base-path}/cmd/muster/chart_test.go"
          deny:
            - pkg: k8s.io
              desc: only manifests, kinds, printers and the package kubeclient may import Kubernetes types
            - pkg: sigs.k8s.io/json
              desc: only manifests, kinds, printers and the package kubeclient may import Kubernetes types
        gossip:
          files:
            - "!${base-path}/internal/membership/*.go"
            - "!${base-path}/internal/membership/envelope/*.go"
            - "!${base-path}/internal/membership/simnet/*.go"
            - "!${base-path}/internal/membership/simnode/*.go"
          deny:
            - pkg: github.com/hashicorp/memberlist
              desc: only internal/membership may import memberlist
  exclusions:
    generated: strict
    paths:
      - ^gen/
    rules:
      # Only the pure packages are forbidden to read the clock.
      - linters: [forbidigo]
        path-except: ^(agent/pod|agent/probing/health|coordinator/api/disruption|coordinator/alert/(delivery|rules)|coordinator/checks/(deadline|paths|push|series|verdict|voters)|coordinator/uptime|coordinator/troubles/trouble|coordinator/leader/claims|coordinator/leader/connectivity|coordinator/leader/departure|coordinator/leader/ephemeral|coordinator/failover|coordinator/placement|coordinator/network/podnet|coordinator/restarts/restartlimit|coordinator/workload|internal/probelint|integrations/operator/failover/plan|internal/model/(check|scalein|schedule|silence|spec|validation)|internal/diagnosis|internal/fence)/
      - linters: [forbidigo]
        path: _test\.go$
      # Errors from Close only matter for written files, and that code checks them explicitly.
      - linters: [errcheck]
        text: Close. is not checked
      # Code that supervises or tears down pods can't recover from a failed close or kill.
      - linters: [errcheck]
        path: ^agent/(supervisor|guard|container/process)/
      # Tests are exempt from the logging rules and may ignore cleanup errors.
      - linters: [errcheck, sloglint]
        path: _test\.go$

formatters:
  enable: [gofmt]
  exclusions:
    generated: strict

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

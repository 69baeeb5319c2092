# The differences between the kubelet and muster that remain. The table in docs/reference/kubelet.md is generated from this file.
#
# Each of the lines is two regular expressions, separated by the first space. One matches the name of a report, and the other
# matches "KEY: KUBELET'S VALUE => MUSTER'S VALUE". Keep them narrow, so that they hide nothing else. "except" matches the names of
# reports to which the entry does not apply.

- subject: variables for the Kubernetes API
  kubelet: sets `KUBERNETES_SERVICE_HOST` and similar variables
  muster: sets none
  why: muster has no Kubernetes API. Programs use these variables to decide whether they can call it
  lines:
  - '.* env KUBERNETES_(PORT|SERVICE)\w*: ".*" => none'

- subject: muster's own variables
  kubelet: none
  muster: adds `MUSTER_*` variables, and the pod's shared directory `/dev/muster`
  why: programs need the epoch for [fencing](failover.md), and muster finds the processes of a pod or a probe by these variables
  lines:
  - '.* env MUSTER_(DNS|EPOCH|POD_DIR|POD_UID|SANDBOX): none => set'
  - '.*/main/(probe|hook) env MUSTER_EXEC: none => set'
  - '.* (mode|owner|write|mount) /dev/muster( nodev)?: none => .*'

- subject: links to a headless Service
  kubelet: none
  muster: sets `NAME_SERVICE_HOST` to the DNS name, and `NAME_SERVICE_PORT`
  why: the same variables then work on nodes [without virtual addresses](services.md)
  lines:
  - '.* env HEADLESS_SERVICE_(HOST|PORT): none => "(headless.team.svc.cluster.local|80)"'

- subject: the user namespace
  kubelet: root in a container is the node's root
  muster: a default node [maps the ids](pods.md#who-is-root). The kernel's own files, such as `/proc` and `/sys`, then belong to `nobody`
  why: a program that escapes from its container has no rights on the node
  lines:
  - '.* user namespace: false => true'
  - '.* owner /(proc|sys): 0:0 => 65534:65534'
  - '.* write /proc: ok => EACCES'
  - '.* sysctl ping_group_range: 0 2147483647 => 65534 65534'

- subject: pods that ask for rights on the node
  kubelet: runs them
  muster: places them only on a node with `--allow-privileged-pods` or `--host-path-allow`, and names that setting
  why: muster has no admission control, so each node decides what pods may do there
  lines:
  - '(add-(ipc-lock|mknod|net-admin|net-raw|sys-admin|sys-ptrace)|admin-.*|net-admin-.*)/status needs: none => --allow-privileged-pods'
  - '(run-as-user|run-as-group|fs-group|groups)-(65536|2147483647)/status needs: none => --allow-privileged-pods'
  - 'host-(ipc|pid|users|network.*)/status needs: none => --allow-privileged-pods'
  - 'host-path-.*/status needs: none => --host-path-allow'

- subject: rights that the manifest does not ask for
  kubelet: allows raw sockets, `mknod`, set-user-ID programs and file capabilities
  muster: a default node denies them. A pod that [asks for one](pods.md#who-is-root) gets it, or is not placed there
  why: few programs need them, and many attacks do. Kubernetes' profile `restricted` removes them too
  except: (add-(ipc|mknod|net|sys).*|admin-.*|host-(pid|users|network.*))/main
  lines:
  - '.* NoNewPrivs: 0 => 1'
  - '.* try (mknod|raw socket): ok => EPERM'
  - 'escalation-unset/main effective (user: 0 => 1000|capabilities: \w+ => 0+)'
  - 'file-capability-empty/main CapEff: 0+400 => 0+'

- subject: added capabilities of a user other than root
  kubelet: have no effect, unless the program has file capabilities
  muster: apply
  why: the manifest asks for them. So such a container has more rights than under the kubelet, but only those that it names
  lines:
  - '(user|stranger|image-user)--add-chown/main capability (CHOWN|NET_BIND_SERVICE): Bnd => Bnd Prm Eff Inh Amb'
  - '(user|stranger|image-user)--add-chown/main try chown in /tmp: EPERM => ok'

- subject: a `hostPath` that the node's root owns
  kubelet: the container's root can write to it
  muster: on a default node it belongs to `nobody`. An event names the remedy
  why: a container must not write as the node's root
  lines:
  - 'host-path-(file|of-root)/main (owner /v/x: 0:0 => 65534:65534|write /v/x: ok => EACCES)'
  - 'host-path-of-root/main try (create in /v/x: 0:0 644 => EACCES|chown in /v/x: ok => none)'

- subject: devices on a node with `--allow-privileged-pods`
  kubelet: '`/dev/null` and the other five devices are files, and containers have `MKNOD`'
  muster: they are mounts if the container has `MKNOD`, so it can't delete or replace them. With `hostPID` or a writable `hostPath`,
    a container has `MKNOD` only if it adds it
  why: mount flags keep a container from using the devices that it creates. They work on every kernel, but not where it reaches other file systems
  lines:
  - '(add-.*|admin-.*|host-.*|.*-(65536|2147483647))/main mount /dev/(full|null|random|tty|urandom|zero): none => rw'
  - 'host-pid/main (capability MKNOD: Bnd Prm Eff => none|try mknod: ok => EPERM)'

- subject: process 1 under `shareProcessNamespace`
  kubelet: '`pause` has the pod''s `runAsUser`, so that user can read its files in `/proc`'
  muster: the user can't read them
  why: this process belongs to muster, and has nothing that a program needs
  lines:
  - 'user--shared-processes/main try read process 1: ok => EACCES'

- subject: the parent of a probe or hook
  kubelet: is outside the container. Process 1 inherits the processes that the command leaves behind
  muster: is a [reaper](pods.md#processes) in the container, with the name `-`
  why: many servers never reap such processes, and some take their death for a crash
  lines:
  - '.*/main/(probe|hook) parent: outside => another process'
  - '.*/main/(probe|hook) other processes: \[\] => \[-\]'

- subject: flags of mounts
  kubelet: mounts the root and the volumes without `nodev`
  muster: mounts them with `nodev`
  why: this keeps a container from opening the node's devices through a file that it has created
  lines:
  - '.* mount /(|dev|dev/(shm|new)|etc|seeded|tmp|v/.*|run/.*) nodev: none => true'

- subject: an image's `VOLUME`
  kubelet: is a mount point
  muster: is a plain directory, unless the root is read-only
  why: it is writable and new at each restart in both cases, and muster need not copy its files
  lines:
  - '.* mount /seeded: rw => none'

- subject: where Secret, projected and downward API volumes are stored
  kubelet: in memory, with the size of the pod's memory limit
  muster: downward API volumes are on disk. The others are in memory, and the limit does not change their size
  why: the volumes are read-only, so only `df` shows it. Secrets never reach the disk
  lines:
  - 'downward/main mount /v/x in memory: 67108864 => none'
  - '(secret|projected)--limits/main mount /v/x in memory: 67108864 => large'

- subject: missing directories
  kubelet: an image may lack `/tmp`. A file can't be mounted at a new path in a ConfigMap volume
  muster: creates `/tmp` and the mount point
  why: this only lets more programs run
  lines:
  - 'image-without-directories.*/main ((mode|owner|write) /tmp: none|try (create in /tmp|mknod): ENOENT|try chown in /tmp: none) => .*'
  - 'file-into-config-map/status phase: Failed => Succeeded'
  - 'file-into-config-map/(status|main) (condition \w+|main state.(exitCode|reason)|reported): .*'

- subject: annotations in a downward API volume
  kubelet: adds `kubernetes.io/config.seen` and `kubernetes.io/config.source`
  muster: has only those of the manifest, and the mark of `muster apply`
  why: they describe the kubelet's own state
  lines:
  - 'downward/main content /v/x/..STAMP/annotations: "kubernetes.io/config.seen=\\"X\\"\\nkubernetes.io/config.source=\\"api\\"\\nnote=.*'

- subject: status fields that repeat the spec
  kubelet: has `observedGeneration`, and each container's `resources`, `allocatedResources` and `volumeMounts`
  muster: lacks them
  why: they only repeat the pod's spec, because muster never changes the resources or mounts of a running container
  lines:
  - '.*/status observedGeneration: 1 => none'
  - '.*/status \w+ (resources|allocatedResources|volumeMounts): set => none'

- subject: a container that a signal has killed
  kubelet: has only the exit code, such as 137
  muster: also has `signal`
  why: Kubernetes defines the field, but containerd does not fill it
  lines:
  - '.*/status main (state|lastState).signal: none => \d+'

- subject: headers of HTTP hooks and gRPC probes
  kubelet: offers gzip for the response
  muster: 'does not offer it. A hook sends `Connection: close`, as an HTTP probe does'
  why: each is one request with a small response, and servers don't have to compress
  lines:
  - 'http-(post-start|pre-stop)/main/request header (Accept-Encoding: gzip => none|Connection: none => close)'
  - 'grpc-probe/main/request header Grpc-Accept-Encoding: gzip => none'

- subject: '`runAsNonRoot` with a user name in the image'
  kubelet: refuses to start the container
  muster: looks the name up, and starts the container unless the user is 0
  why: the kubelet refuses only because it can't read the image
  lines:
  - 'non-root-by-name/status phase: Pending => Succeeded'
  - 'non-root-by-name/(status|main) (condition \w+|main (state.*|containerID|imageID)|reported): .*'

- subject: values that are almost always mistakes
  kubelet: accepts them, and then ignores them or fails at the start
  muster: '`apply` refuses a capability with `CAP_`, a relative `workingDir`, an unsafe sysctl, and sizes above 1 PiB'
  why: the user sees the mistake at once, with the name of the field
  lines:
  - '(add|drop)-cap-.*/status refused: false => true'
  - 'working-dir-relative/status refused: false => true'
  - 'sysctl-unsafe/status refused: false => true'
  - 'memory-size-1ei/status refused: false => true'

- subject: a container that can't start
  kubelet: has a `containerID`. If its `subPath` is a link that leaves the volume, it waits with `CreateContainerConfigError`
  muster: has no `containerID`. Such a `subPath` causes a `StartError`
  why: nothing runs in either case, and the message names the cause. An alert on the reason must also match `StartError`
  lines:
  - '(command-(etc.*|missing)|working-dir-is-file)/status main (state.)?containerID: set => none'
  - '(file-over-directory|mount-path-(etc-passwd|proc.*))/status main (state.)?containerID: set => none'
  - 'sub-path-is-link-ln-s-etc-v/status main state.reason: CreateContainerConfigError => StartError'
  - 'sub-path-is-link-ln-s-etc-v/status (phase|condition \w+|main (imageID|state|state.(exitCode|startedAt|finishedAt))): .*'

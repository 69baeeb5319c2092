# The differences between the kubelet and muster that remain. The table in docs/kubelet.md is generated from this file.
#
# Each of the lines is two regular expressions, separated by the first space. One matches the name of a report, and the other
# matches "KEY: KUBELET'S VALUE => MUSTER'S VALUE". Keep them narrow, so that they hide nothing else.

- subject: variables for the Kubernetes API
  kubelet: sets `KUBERNETES_SERVICE_HOST` and similar variables
  muster: sets none
  why: muster has no Kubernetes API. Programs use these variables to decide whether they can call it
  lines:
  - '.* env KUBERNETES_(PORT|SERVICE)\w*: ".*" => none'

- subject: muster's own variables
  kubelet: none
  muster: adds `MUSTER_*` variables, and the pod's shared directory `/dev/muster`
  why: programs need the epoch for [fencing](failover.md), and muster finds a pod's processes by these variables
  lines:
  - '.* env MUSTER_(DNS|EPOCH|POD_DIR|POD_UID|SANDBOX): none => set'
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
  - '(add-(ipc-lock|net-admin|sys-admin|sys-ptrace)|admin-under-seccomp)/status needs: none => --allow-privileged-pods'
  - 'host-(ipc|pid|network.*)/status needs: none => --allow-privileged-pods'
  - 'host-path-.*/status needs: none => --host-path-allow'

- subject: flags of mounts
  kubelet: allows device nodes in the root and in volumes
  muster: mounts them with `nodev`
  why: this keeps a container from opening the node's devices through a file that it has created
  lines:
  - '.* mount /(|dev|dev/shm|etc|seeded|tmp|v/.*) nodev: none => true'

- subject: an image's `VOLUME`
  kubelet: is a mount point
  muster: is a plain directory, unless the root is read-only
  why: it is writable and new at each restart in both cases, and muster need not copy its files
  lines:
  - '.* mount /seeded: rw => none'

- subject: annotations in a downward API volume
  kubelet: adds `kubernetes.io/config.seen` and `kubernetes.io/config.source`
  muster: has only those of the manifest
  why: they describe the kubelet's own state
  lines:
  - 'downward/main content /v/x/..STAMP/annotations: "kubernetes.io/config.seen=\\"X\\"\\nkubernetes.io/config.source=\\"api\\"\\nnote=.*'

- subject: CRLF in a log
  kubelet: drops the CR
  muster: keeps it
  why: the log has exactly the bytes that the program has written
  lines:
  - 'log-odd-lines/main lines end with CR: none => true'

- subject: status fields that repeat the spec
  kubelet: has `observedGeneration`, and each container's `resources`, `allocatedResources` and `volumeMounts`
  muster: lacks them
  why: they exist for changes of a running pod, and muster does not resize pods
  lines:
  - '.*/status observedGeneration: 1 => none'
  - '.*/status \w+ (resources|allocatedResources|volumeMounts): set => none'

- subject: a container that a signal has killed
  kubelet: has only the exit code, such as 137
  muster: also has `signal`
  why: Kubernetes defines the field, but containerd does not fill it
  lines:
  - '.*/status main (state|lastState).signal: none => \d+'

- subject: headers of an HTTP hook
  kubelet: 'sends `Accept-Encoding: gzip`'
  muster: 'sends `Connection: close`, as for a probe'
  why: a hook is one request, and the body of its response is not used
  lines:
  - 'http-(post-start|pre-stop)/main/request header (Accept-Encoding: gzip => none|Connection: none => close)'

- subject: '`runAsNonRoot` with a user name in the image'
  kubelet: refuses to start the container
  muster: looks the name up, and starts the container unless the user is 0
  why: the kubelet refuses only because it can't read the image
  lines:
  - 'non-root-by-name/.* .*'

- subject: values that are almost always mistakes
  kubelet: accepts them, and then ignores them or fails at the start
  muster: '`apply` refuses a capability with `CAP_`, a relative `workingDir`, `..` in a `mountPath`, and sizes above 1 PiB'
  why: the user sees the mistake at once, with the name of the field
  lines:
  - '(add-cap-sys-nice|drop-cap-chown|working-dir-relative|mount-path-v-a-dots|memory-size-1ei)/status refused: false => true'

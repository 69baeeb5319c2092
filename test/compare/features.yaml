# The pods of the comparison. Each feature is added to a pod with "restartPolicy: Never", whose container "main" runs "reporter view".
#
#   metadata, spec  fields of the pod
#   main            fields of the container "main". "sh: SCRIPT" is short for a command, and null removes a field.
#   init, more      init containers and further containers, with the same defaults
#   values          one pod for each value, which replaces VALUE
#   group           one more pod for each feature of another group, with both features
#   until           for a pod that never finishes: a pattern for a line of its last status
#
# A pod must give the same report on a fast and on a slow machine. So wait for a mark, and never for a time.
# After a change, run "UPDATE_GOLDEN=1 MUSTER_PODS=PATTERN make soak SUITE=kubelet".

# Patterns for the accepted fields that no pod uses, and the reasons.
excluded:
  metadata\.(creationTimestamp|deletion\w+|generation|managedFields|resourceVersion|selfLink|uid): only the server sets them
  metadata\.generateName: only the server reads it
  spec\.(affinity|topologySpreadConstraints)\..*: they are for the scheduler, and the reference has none
  spec\.(preemptionPolicy|priorityClassName|schedulerName): they are for the scheduler, and muster ignores them
  spec\.volumes\.persistentVolumeClaim\..*: they need a volume controller, and the reference has none
  spec\.containers\.lifecycle\.stopSignal: needs containerd 2.1
  spec\.containers\..*\.(httpGet\.protocol|grpc\.mode): newer than the reference

objects:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {a: one, b.sh: "two\n", 1-odd.key: three, empty: ""},
   binaryData: {bin: /wA=}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: passwd}, data: {passwd: "mounted:x:1234:77::/home/mounted:/bin/sh\n"}}
- {apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {a: secret, b: "$(a)"}}
- apiVersion: v1
  kind: Secret
  metadata: {name: pull}
  type: kubernetes.io/dockerconfigjson
  stringData: {.dockerconfigjson: '{"auths": {"127.0.0.1:5000": {"username": "app", "password": "secret"}}}'}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: default}, automountServiceAccountToken: false}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: app}, automountServiceAccountToken: false, imagePullSecrets: [{name: pull}]}
- apiVersion: v1
  kind: Service
  metadata: {name: my-db}
  spec: {clusterIP: 10.96.0.50, ports: [{name: sql, port: 5432, targetPort: 15432}, {name: stats, port: 8125, protocol: UDP}]}
- {apiVersion: v1, kind: Service, metadata: {name: headless}, spec: {clusterIP: None, ports: [{port: 80}]}}

features:
- name: plain

# Users and groups
- {name: user, group: user, spec: {securityContext: {runAsUser: 1000, runAsGroup: 2000, fsGroup: 3000, supplementalGroups: [4000]}}}
- {name: stranger, group: user, main: {securityContext: {runAsUser: 1234}}}
- {name: root-with-fs-group, group: user, spec: {securityContext: {fsGroup: 3000}}}
- {name: image-user, group: user, main: {image: "127.0.0.1:5000/app:1"}}
- {name: image-numeric-user, main: {image: "127.0.0.1:5000/numeric:1"}}
- {name: image-unknown-user, main: {image: "127.0.0.1:5000/unknown:1"}}
- {name: image-user-and-group, main: {image: "127.0.0.1:5000/group:1"}}
- {name: image-user-other-group, main: {image: "127.0.0.1:5000/app:1", securityContext: {runAsGroup: 7}}}
- {name: run-as-user, values: [0, 1, 65534, 65535, 65536, 2147483647, 2147483648], main: {securityContext: {runAsUser: VALUE}}}
- {name: run-as-group, values: [0, 65535, 65536, 2147483647], main: {securityContext: {runAsUser: 1000, runAsGroup: VALUE}}}
- name: fs-group
  values: [0, 65535, 2147483647]
  spec: {securityContext: {runAsUser: 1000, fsGroup: VALUE}, volumes: &disk [{name: disk, emptyDir: {}}]}
  main: {volumeMounts: &mountDisk [{name: disk, mountPath: /v/disk}]}
- {name: groups, values: [[0], [5, 5, 1000], [2147483647]], spec: {securityContext: {runAsUser: 1000, supplementalGroups: VALUE}}}
- name: container-overrides-pod
  spec: {securityContext: {runAsUser: 1000, runAsGroup: 2000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}}
  main: {securityContext: {runAsUser: 0, runAsGroup: 7, runAsNonRoot: false, seccompProfile: {type: Unconfined}}}
- {name: non-root, spec: {securityContext: {runAsNonRoot: true}}}
- {name: non-root-by-name, main: {image: "127.0.0.1:5000/app:1", command: ["true"], securityContext: {runAsNonRoot: true}}}
- {name: non-root-by-number, main: {image: "127.0.0.1:5000/numeric:1", securityContext: {runAsNonRoot: true}}}
- {name: non-root-as-0, main: {securityContext: {runAsNonRoot: true, runAsUser: 0}}}
- {name: su, main: {sh: "su app -c 'echo user: `id -u`; echo written >/dev/stdout || echo refused' 2>/dev/null"}}

# Rights
- {name: read-only-root, group: rights, main: {securityContext: {readOnlyRootFilesystem: true}}}
- name: restricted
  group: rights
  main: {securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}}
- {name: add-chown, group: rights, main: {securityContext: {capabilities: {drop: [ALL], add: [CHOWN, NET_BIND_SERVICE]}}}}
- {name: add, values: [NET_RAW, MKNOD, NET_ADMIN, SYS_ADMIN, SYS_PTRACE, ipc_lock, CAP_SYS_NICE],
   main: {securityContext: {capabilities: {add: [VALUE]}}}}
- {name: drop, values: [NET_RAW, chown, CAP_CHOWN, all], main: {securityContext: {capabilities: {drop: [VALUE]}}}}
- {name: add-and-drop, main: {securityContext: {capabilities: {add: [CHOWN], drop: [CHOWN]}}}}
- {name: admin-under-seccomp, main: {securityContext: {capabilities: {add: [SYS_ADMIN]}, seccompProfile: {type: RuntimeDefault}}}}
- {name: seccomp, values: [RuntimeDefault, Unconfined], spec: {securityContext: {seccompProfile: {type: VALUE}}}}
- {name: escalation, values: [true, false],
   main: {command: [setuid, ids], securityContext: {runAsUser: 1000, allowPrivilegeEscalation: VALUE}}}
- {name: escalation-unset, main: {command: [setuid, ids], securityContext: {runAsUser: 1000}}}
- name: file-capability
  values: [{}, {allowPrivilegeEscalation: true}, {capabilities: {drop: [ALL]}},
     {allowPrivilegeEscalation: false, capabilities: {add: [NET_BIND_SERVICE]}}]
  spec: {securityContext: {runAsUser: 1000}}
  main: {command: [/bin/capable/grep, CapEff, /proc/self/status], securityContext: VALUE}
- name: admin-mounts
  main: {sh: "set -e; mount -t tmpfs none /tmp; hostname other; unshare -n true; echo done",
     securityContext: {capabilities: {add: [SYS_ADMIN]}}}
- name: net-admin-changes-links
  main: {sh: "set -e; ip address add 10.9.9.9/32 dev eth0; ip link set lo mtu 2000; echo done",
     securityContext: {capabilities: {add: [NET_ADMIN]}}}
- name: forbidden-to-root
  main:
    sh: |
      exec 2>/dev/null
      hostname other; echo "hostname: $?"
      mount -t tmpfs none /tmp; echo "mount: $?"
      umount /etc/hosts; echo "umount: $?"
      ip link set lo mtu 2000; echo "link: $?"
      echo 1 >/proc/sys/net/ipv4/ip_forward; echo "sysctl: $?"
- {name: host-users, spec: {hostUsers: true}} # false needs containerd 2
- {name: sysctl-unsafe, spec: {securityContext: {sysctls: [{name: net.core.somaxconn, value: "1024"}]}}}
- name: sysctls
  spec:
    securityContext:
      sysctls:
      - {name: net.ipv4.ip_unprivileged_port_start, value: "1024"}
      - {name: net.ipv4.ping_group_range, value: 100 200}
      - {name: net/ipv4/tcp_keepalive_time, value: "77"}
      - {name: kernel.shm_rmid_forced, value: "1"}
  main:
    securityContext: {runAsUser: 1000}
    args: [read=/proc/sys/net/ipv4/tcp_keepalive_time, read=/proc/sys/kernel/shm_rmid_forced]

# Volumes
- {name: disk, group: volume, spec: {volumes: *disk}, main: {volumeMounts: *mountDisk}}
- name: memory
  group: volume
  spec: {volumes: [{name: x, emptyDir: {medium: Memory, sizeLimit: 8Mi}}]}
  main: &mount {volumeMounts: [{name: x, mountPath: /v/x}]}
- {name: config-map, group: volume, spec: {volumes: &conf [{name: x, configMap: {name: conf}}]}, main: *mount}
- name: secret
  group: volume
  spec: {volumes: [{name: x, secret: {secretName: key, defaultMode: 0400,
     items: [{key: a, path: deep/er/a}, {key: b, path: b, mode: 0755}]}}]}
  main: *mount
- name: projected
  group: volume
  spec:
    volumes:
    - name: x
      projected:
        defaultMode: 0440
        sources:
        - configMap: {name: conf, optional: false, items: [{key: a, path: a, mode: 0600}]}
        - secret: {name: key, optional: true, items: [{key: a, path: dir/a, mode: 0444}, {key: missing, path: missing}]}
        - downwardAPI:
            items:
            - {path: name, mode: 0644, fieldRef: {apiVersion: v1, fieldPath: metadata.name}}
            - {path: cpu, resourceFieldRef: {containerName: main, resource: requests.cpu, divisor: 1m}}
  main: *mount
- name: sub-path
  group: volume
  spec: {volumes: [{name: disk, emptyDir: {}}, {name: conf, configMap: {name: conf}}]}
  main:
    volumeMounts:
    - {name: disk, mountPath: /v/all, readOnly: true}
    - {name: disk, mountPath: /v/sub, subPath: a/b}
    - {name: conf, mountPath: /v/file, subPath: a}
- name: downward
  metadata: {labels: {app: x, example.com/b: ""}, annotations: {note: "two\nlines \"é\""}}
  spec:
    volumes:
    - name: x
      downwardAPI:
        defaultMode: 0444
        items:
        - {path: labels, mode: 0400, fieldRef: {apiVersion: v1, fieldPath: metadata.labels}}
        - {path: annotations, fieldRef: {fieldPath: metadata.annotations}}
        - {path: note, fieldRef: {fieldPath: "metadata.annotations['note']"}}
        - {path: uid, fieldRef: {fieldPath: metadata.uid}}
        - {path: memory, resourceFieldRef: {containerName: main, resource: limits.memory, divisor: 1M}}
  main: {volumeMounts: [{name: x, mountPath: /v/x}], resources: {limits: {memory: 64Mi}, requests: {memory: 1Mi}}}
- {name: default-mode, values: [0, 1, 0777], spec: {volumes: [{name: x, configMap: {name: conf, defaultMode: VALUE}}]}, main: *mount}
- name: item-mode
  values: [0, 0777]
  spec: {volumes: [{name: x, configMap: {name: conf, items: [{key: a, path: .hidden, mode: VALUE}]}}]}
  main: *mount
- {name: optional-config-map, spec: {volumes: [{name: x, configMap: {name: missing, optional: true}}]}, main: *mount}
- {name: optional-secret, spec: {volumes: [{name: x, secret: {secretName: missing, optional: true}}]}, main: *mount}
- {name: volume-without-source, spec: {volumes: [{name: x}]}, main: *mount}
- {name: memory-size, values: ["0", "1", 5000, 1Ei], spec: {volumes: [{name: x, emptyDir: {medium: Memory, sizeLimit: VALUE}}]},
   main: *mount}
- name: memory-under-limit
  spec: {volumes: [{name: x, emptyDir: {medium: Memory}}]}
  main: {volumeMounts: [{name: x, mountPath: /v/x}], resources: {limits: {memory: 64Mi}, requests: {memory: 1Mi}}}
- name: mount-path
  values: [v/relative, /v/slash/, /v/a/../dots, /seeded, /tmp, /etc, /dev/shm, /dev/new, /etc/passwd, /proc, /proc/new]
  spec: {volumes: *disk}
  main: {volumeMounts: [{name: disk, mountPath: VALUE}]}
- name: nested-mounts
  spec: {volumes: [{name: disk, emptyDir: {}}, {name: conf, configMap: {name: conf}}]}
  main: {volumeMounts: [{name: conf, mountPath: /v/disk/a/b}, {name: disk, mountPath: /v/disk}]}
- {name: file-over-hosts, spec: {volumes: *conf}, main: {volumeMounts: [{name: x, mountPath: /etc/hosts, subPath: a}]}}
- name: file-over-passwd
  spec: {securityContext: {runAsUser: 1234}, volumes: [{name: x, configMap: {name: passwd}}]}
  main: {volumeMounts: [{name: x, mountPath: /etc/passwd, subPath: passwd}]}
- name: passwd-from-init-container
  spec: {securityContext: {runAsUser: 1234}, volumes: *disk}
  init: [{name: init, sh: "echo made:x:1234:77::/home/made:/bin/sh > /v/passwd", volumeMounts: [{name: disk, mountPath: /v}]}]
  main: {volumeMounts: [{name: disk, mountPath: /etc/passwd, subPath: passwd}]}
- {name: file-over-directory, spec: {volumes: *conf}, main: {volumeMounts: [{name: x, mountPath: /seeded, subPath: a}]}}
- name: file-into-config-map
  spec: {volumes: [{name: x, configMap: {name: conf}}, {name: key, secret: {secretName: key}}]}
  main: {volumeMounts: [{name: x, mountPath: /v/x}, {name: key, mountPath: /v/x/new, subPath: a}]}
- name: mount-behind-link
  spec: {volumes: *conf}
  main: {image: "127.0.0.1:5000/links:1", volumeMounts: [{name: x, mountPath: /var/run/a/b}, {name: x, mountPath: /v/c}]}
- name: sub-path-is-link
  values: [ln -s real /v/disk/link, ln -s /etc /v/disk/link]
  spec: {volumes: *disk}
  init: [{name: first, command: [sh, -c, 'mkdir /v/disk/real; echo a >/v/disk/real/a; eval "$0"', VALUE], volumeMounts: *mountDisk}]
  main: {volumeMounts: [{name: disk, mountPath: /v/x, subPath: link}]}
- name: memory-fills
  spec: {volumes: [{name: x, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]}
  main: {sh: 'head -c 2000000 /dev/zero >/v/x/a 2>/dev/null; echo "write: $?"; rm /v/x/a', volumeMounts: [{name: x, mountPath: /v/x}]}
- {name: missing-sub-path, spec: {volumes: *conf}, main: {volumeMounts: [{name: x, mountPath: /v/x, subPath: missing}]}}
- name: init-prepares-volume
  spec: {volumes: [{name: disk, emptyDir: {}}, {name: conf, configMap: {name: conf}}], securityContext: {fsGroup: 3000}}
  init:
  - name: copy
    sh: cp -a /conf/..data/. /v/disk/copy; mkdir /v/disk/own; chown 1000 /v/disk/own
    volumeMounts: [{name: disk, mountPath: /v/disk}, {name: conf, mountPath: /conf}]
  main: {volumeMounts: *mountDisk, securityContext: {runAsUser: 1000}}
- {name: host-path-of-root, spec: {volumes: [{name: x, hostPath: {path: /run/node/paths/of-root, type: Directory}}]}, main: *mount}
- name: host-path-of-app
  spec: {securityContext: {runAsUser: 1000}, volumes: [{name: x, hostPath: {path: /run/node/paths/of-app}}]}
  main: *mount
- {name: host-path-file, spec: {volumes: [{name: x, hostPath: {path: /run/node/paths/file, type: File}}]}, main: *mount}
- {name: host-path-missing, spec: {volumes: [{name: x, hostPath: {path: /run/node/paths/a/b, type: ""}}]}, main: *mount}
- {name: host-path-new-directory, spec: {volumes: [{name: x, hostPath: {path: /run/node/paths/c/d, type: DirectoryOrCreate}}]},
   main: *mount}
- {name: host-path-new-file, spec: {volumes: [{name: x, hostPath: {path: /run/node/paths/e, type: FileOrCreate}}]}, main: *mount}

# What probes, hooks and other containers see
- name: probe
  group: viewer
  main:
    command: [reporter, await=probe]
    readinessProbe: {exec: {command: [reporter, as=probe, view]}, periodSeconds: 1, timeoutSeconds: 300}
- name: hook
  group: viewer
  main:
    command: [reporter, await=hook, await=ready]
    lifecycle: {postStart: {exec: {command: [reporter, as=hook, view]}}}
    readinessProbe: &ready {exec: {command: [reporter, as=ready]}, periodSeconds: 1, timeoutSeconds: 300} # begins after the hook has ended
- {name: init-container, init: [{name: first}], main: {command: ["true"]}}
- {name: two-containers, more: [{name: second, image: "127.0.0.1:5000/app:1", command: [reporter, ids]}]}
- {name: signal-masks, main: {command: [grep, -E, "^Sig(Blk|Ign)", /proc/self/status]}}
- {name: stdin-is-empty, main: {sh: 'cat; echo "read: $?"'}}
- name: network-devices
  main: {sh: 'for a in lo eth0; do echo "$a: `cat /sys/class/net/$a/flags`"; done;
    ip -o address show lo | awk "{print \$4}"; ip route | grep -c default'}
- name: containers-share-ipc
  main: {sh: "readlink /proc/self/ns/ipc >/dev/shm/a; readlink /proc/self/ns/uts >>/dev/shm/a; echo x >/tmp/x; reporter mark=main"}
  more: [{name: second, sh: 'reporter await=main;
    echo "shared: `{ readlink /proc/self/ns/ipc; readlink /proc/self/ns/uts; } | grep -cFf /dev/shm/a`"; ls /tmp'}]
- name: signal-to-other-container
  spec: {shareProcessNamespace: true}
  main: {sh: 'echo $$$$ >/dev/shm/pid; echo "root: seen" >/tmp/x; exec reporter trap'}
  more: [{name: second, sh: "reporter await=armed; read pid </dev/shm/pid; cat /proc/$pid/root/tmp/x; kill -HUP $pid"}]
- {name: descriptors, main: {command: [ls, "-1", /proc/self/fd]}}

# Namespaces, limits and streams
- {name: shared-processes, group: pod, spec: {shareProcessNamespace: true}}
- {name: limits, group: pod, main: {resources: {limits: {cpu: 500m, memory: 64Mi}, requests: {cpu: 20m, memory: 1Mi}}}}
- {name: terminal, group: pod, main: {stdin: true, tty: true}}
- {name: terminal-settings, main: {tty: true, stdin: true, sh: "stty -g; tty; echo a >/dev/console; echo b >/dev/tty"}}
- {name: tty-only, main: {tty: true}}
- {name: stdin, values: [false, true], main: {stdin: true, stdinOnce: VALUE}}
- {name: host-network, spec: {hostNetwork: true}}
- {name: host-network-cluster-dns,
   spec: {hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet, hostname: other, hostAliases: [{ip: 10.1.1.1, hostnames: [a]}]}}
- {name: host-pid, spec: {hostPID: true}}
- {name: host-ipc, spec: {hostIPC: true}, main: {command: [reporter, ids]}}
- {name: guaranteed, main: {resources: {limits: {cpu: 100m, memory: 64Mi}}}}
- {name: cpu-request, values: ["0", 1m, 0.0001, 250m], main: {resources: {requests: {cpu: VALUE}}}}
- {name: cpu-limit, values: [50m, "1000"], main: {resources: {limits: {cpu: VALUE}, requests: {cpu: 1m}}}}
- {name: memory-limit, values: [50M, 1Pi], main: {resources: {limits: {memory: VALUE}, requests: {memory: 1Mi}}}}
- {name: limits-of-0, main: {resources: {limits: {cpu: "0", memory: "0"}}}}
- {name: requests-of-0, main: {resources: {limits: {cpu: "1", memory: 64Mi}, requests: {cpu: "0", memory: "0"}}}}
- {name: storage-limit, main: {resources: {limits: {ephemeral-storage: 10Mi}}}}

# Names
- {name: host-name, values: [a, a23456789b123456789c123456789d123456789e123456789f123456789g123], spec: {hostname: VALUE}}
- {name: long-name, metadata: {name: a23456789b123456789c123456789d123456789e123456789f123456789g12-more.than.63}}
- {name: dotted-name, metadata: {name: a.b}}
- {name: host-name-override, spec: {hostname: other, subdomain: headless, hostnameOverride: a.example.com}}
- {name: subdomain, spec: {subdomain: headless}}
- {name: subdomain-and-host-name, spec: {hostname: other, subdomain: headless}}
- {name: fqdn, values: [true, false], spec: {hostname: other, subdomain: headless, setHostnameAsFQDN: VALUE}}
- {name: fqdn-without-subdomain, spec: {setHostnameAsFQDN: true}}
- {name: host-aliases, spec: {hostAliases: [{ip: 10.1.1.1, hostnames: [a, b.example]}, {ip: "fd00::1", hostnames: [c]}, {ip: 10.1.1.2}]}}
- {name: dns-policy, values: [Default, ClusterFirst, ClusterFirstWithHostNet], spec: {dnsPolicy: VALUE}}
- name: dns-config
  values: [None, Default, ClusterFirst]
  spec:
    dnsPolicy: VALUE
    dnsConfig:
      nameservers: [10.1.1.1, 10.80.0.53, "fd00::53"]
      searches: [more.example., corp.example]
      options: [{name: ndots, value: "2"}, {name: edns0}, {name: timeout, value: "3"}, {name: rotate, value: ""}]
- {name: dns-search, values: [., _odd.example], spec: {dnsConfig: {searches: [VALUE]}}}
- name: dns-32-searches
  spec: {dnsConfig: {searches: [a0, a1, a2, a3, a4, a5, a6, a7, a8, a9, b0, b1, b2, b3, b4, b5, b6, b7, b8, b9, c0, c1, c2, c3, c4, c5, c6,
     c7, c8, c9, d0, d1]}}
- {name: dns-only-server, spec: {dnsPolicy: None, dnsConfig: {nameservers: [10.1.1.1]}}}

# The environment and the command
- name: env
  main:
    image: 127.0.0.1:5000/app:1
    env:
    - {name: A, value: first}
    - {name: B, value: "$(A) $$(A) $(LATER) $(FROM_IMAGE) $(MY_DB_SERVICE_HOST) $(HOSTNAME) $( $ $$"}
    - {name: A, value: "$(A) again"}
    - {name: LATER, value: "two\nlines é"}
    - {name: BOTH, value: manifest}
    - {name: 1 odd.name-!}
- {name: env-empty, values: [HOME, HOSTNAME, MY_DB_SERVICE_HOST], main: {env: [{name: VALUE, value: ""}]}}
- {name: env-path, main: {command: [/bin/reporter, view], env: [{name: PATH, value: /other}]}}
- {name: env-of-bare-image, main: {image: "127.0.0.1:5000/bare:1"}}
- name: env-from
  main:
    envFrom:
    - {configMapRef: {name: missing, optional: true}}
    - {prefix: S_, secretRef: {name: key, optional: false}}
    - {secretRef: {name: key}}
    env: [{name: a, value: "x$(a)"}]
- name: env-from-config-map
  main: {envFrom: [{configMapRef: {name: conf}}]}
- name: env-keys
  main:
    env:
    - {name: A, valueFrom: {configMapKeyRef: {name: conf, key: b.sh}}}
    - {name: B, valueFrom: {secretKeyRef: {name: key, key: b}}}
    - {name: C, valueFrom: {configMapKeyRef: {name: conf, key: missing, optional: true}}}
    - {name: D, valueFrom: {secretKeyRef: {name: missing, key: a, optional: true}}}
- {name: env-key-missing, main: {env: [{name: A, valueFrom: {configMapKeyRef: {name: conf, key: missing}}}]}}
- {name: env-source-missing, main: {envFrom: [{secretRef: {name: missing}}]}}
- name: env-fields
  metadata: {labels: {app: x}}
  main:
    env:
    - {name: NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
    - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
    - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
    - {name: LABEL, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
    - {name: NO_NOTE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['missing']"}}}
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: env-field, values: [status.podIPs, status.hostIPs, spec.serviceAccountName],
   main: {env: [{name: A, valueFrom: {fieldRef: {fieldPath: VALUE}}}]}}
- name: env-resources
  main:
    resources: {limits: {cpu: 1500m, memory: 64Mi}, requests: {cpu: 10m, memory: 1Mi}}
    env:
    - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
    - {name: MILLI, valueFrom: {resourceFieldRef: {containerName: main, resource: requests.cpu, divisor: 1m}}}
    - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Gi}}}
- name: env-resources-unset
  main:
    env:
    - {name: NODE_CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
    - {name: NODE_MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory}}}
    - {name: REQUEST, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
- name: env-storage
  main: {resources: {limits: {ephemeral-storage: 10Mi}},
     env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.ephemeral-storage}}},
       {name: B, valueFrom: {resourceFieldRef: {resource: requests.ephemeral-storage, divisor: 1Mi}}}]}
- {name: service-links, values: [true, false], spec: {enableServiceLinks: VALUE}}
- {name: working-dir, values: [/, /srv/new/deep, /seeded], main: {workingDir: VALUE, securityContext: {runAsUser: 1000}}}
- {name: working-dir-relative, main: {workingDir: tmp, command: [pwd]}}
- {name: working-dir-is-file, main: {workingDir: /etc/passwd}}
- {name: working-dir-forbidden, main: {workingDir: /root, command: [pwd], securityContext: {runAsUser: 1000}}}
- {name: working-dir-in-volume, spec: {volumes: *disk}, main: {workingDir: /v/disk/new, volumeMounts: *mountDisk}}
- {name: image-command, main: {image: "127.0.0.1:5000/app:1", command: null}}
- {name: image-args, values: [[], ["", a, "$(A)", "$$(A)", "$(B)"]],
   main: {image: "127.0.0.1:5000/app:1", command: [], args: VALUE, env: [{name: A, value: b}]}}
- {name: command, values: [[], [missing], [/etc], [/etc/passwd], [no-interpreter], [bin/true]], main: {command: VALUE}}

# Images
- {name: image-without-directories, main: {image: "127.0.0.1:5000/scratch:1"}}
- {name: image-without-directories-read-only,
   main: {image: "127.0.0.1:5000/scratch:1", securityContext: {readOnlyRootFilesystem: true, runAsUser: 7}}}
- {name: image-with-links, main: {image: "127.0.0.1:5000/links:1"}}
- {name: pull-policy, values: [Always, IfNotPresent], main: {imagePullPolicy: VALUE, command: ["true"]}}
- {name: pull-never, main: {image: "127.0.0.1:5000/missing:1", imagePullPolicy: Never}}
- {name: pull-missing, main: {image: "127.0.0.1:5000/missing:1"}}
- {name: pull-invalid-name, main: {image: "127.0.0.1:5000/Upper:1"}}
- {name: pull-without-secret, main: {image: "127.0.0.1:5000/private:1", imagePullPolicy: Always}}
- name: pull-with-account
  spec: {serviceAccountName: app}
  main: {image: "127.0.0.1:5000/private:1", imagePullPolicy: Always, command: ["true"]}
- name: pull-with-secret
  spec: {imagePullSecrets: [{name: missing}, {name: pull}]}
  main: {image: "127.0.0.1:5000/private:1", imagePullPolicy: Always, command: ["true"]}

# Fields without an effect, defaults and empty values
- name: ignored
  spec:
    automountServiceAccountToken: false
    serviceAccount: app
    serviceAccountName: app
    nodeName: node-1
    nodeSelector: {kubernetes.io/os: linux}
    tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}]
  main: {ports: [{name: web, containerPort: 65535, hostPort: 8081, protocol: UDP}]}
- name: defaults
  spec:
    {os: {name: linux}, priority: 0, hostNetwork: false, hostPID: false, hostIPC: false, shareProcessNamespace: false, volumes: *disk,
     securityContext: {fsGroupChangePolicy: OnRootMismatch, seLinuxOptions: {}}}
  main:
    securityContext: {privileged: false, procMount: Default, readOnlyRootFilesystem: false, runAsNonRoot: false}
    volumeMounts: [{name: disk, mountPath: /v/disk, readOnly: false, mountPropagation: None, recursiveReadOnly: Disabled}]
    resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
- name: empty-values
  spec:
    {hostname: "", subdomain: "", dnsPolicy: "", dnsConfig: {}, hostAliases: [], initContainers: [], imagePullSecrets: [], affinity: {},
     nodeSelector: {}, tolerations: [], readinessGates: [], volumes: [{name: disk, emptyDir: {medium: ""}}], serviceAccountName: "",
     securityContext: {supplementalGroups: [], sysctls: []}}
  main:
    {args: [], env: [], envFrom: [], ports: [], resources: {limits: {}}, lifecycle: {}, workingDir: "", imagePullPolicy: "",
     terminationMessagePath: "", terminationMessagePolicy: "", securityContext: {capabilities: {add: [], drop: []}},
     volumeMounts: [{name: disk, mountPath: /v/disk, subPath: "", subPathExpr: ""}]}

# Logs and endings
- {name: log-odd-lines, main: {sh: 'printf "crlf\r\n\nbinary: \377\001\nlong: %040000d\nno newline" 0'}}
- {name: log-stderr, main: {sh: "echo a >&2; echo b >/dev/stderr; echo c >/proc/1/fd/2"}}
- {name: exit, values: [exit=1, exit=137, exit=255], main: {command: [reporter, VALUE]}}
- {name: kills-itself, main: {sh: "kill -KILL $$$$; kill -TERM 1; echo alive"}}
- {name: dies-by-signal, spec: {shareProcessNamespace: true}, main: {sh: "kill -USR1 $$$$"}}
- {name: leaves-a-job, main: {sh: "sleep 9999 & echo done"}}
- {name: orphan, main: {sh: "(sleep 9999 & echo $! >/tmp/job); read job </tmp/job; grep PPid /proc/$job/status"}}
- {name: changes-devices, main: {sh: "set -e; touch /dev/null; chmod 666 /dev/null; ln -sf /dev/urandom /dev/random; echo done"}}
- {name: changes-image, main: {sh: "set -e; mv /home /home2; rm /etc/group; chown -R 7:7 /seeded; ln /seeded/file /link; echo done"}}
- {name: out-of-memory, main: {command: [reporter, grow], resources: &small {limits: {memory: 48Mi}}}}
- {name: child-out-of-memory, main: {sh: "exec 2>/dev/null; reporter grow; exit 1", resources: *small}}
- {name: message, values: [printf bye >/dev/termination-log, printf %05000d 1 >/dev/termination-log; exit 1], main: {sh: VALUE}}
- name: message-path
  main: {sh: printf bye >/v/message, terminationMessagePath: /v/message, securityContext: {runAsUser: 1000, readOnlyRootFilesystem: true}}
- name: message-in-volume
  spec: {volumes: *disk}
  main: {sh: printf bye >/v/disk/message, terminationMessagePath: /v/disk/message, volumeMounts: *mountDisk}
- {name: message-from-log, values: [echo bye, echo error; exit 1, seq 100; exit 1],
   main: {sh: VALUE, terminationMessagePolicy: FallbackToLogsOnError}}
- {name: init-fails, init: [{name: first, command: [reporter, exit=4]}, {name: second}]}
- {name: one-of-two-fails, main: {command: ["true"]}, more: [{name: second, command: ["false"]}]}
- {name: deadline-far, spec: {activeDeadlineSeconds: 2147483647}, main: {command: ["true"]}}

# Restarts. The first instance fails, and the second one finds its mark.
- name: restart-on-failure
  spec: {restartPolicy: OnFailure}
  main: {sh: &secondTime "ls -1 /tmp; touch /tmp/first; test -e /dev/shm/first && exit; touch /dev/shm/first;
    printf first >/dev/termination-log; exit 3"}
- {name: restart-init, spec: {restartPolicy: OnFailure}, init: [{name: first, sh: *secondTime}], main: {command: ["true"]}}
- {name: restart-container-policy, main: {restartPolicy: OnFailure, sh: *secondTime}}
- name: restart-rule
  values: [In, NotIn]
  main: {restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: VALUE, values: [3]}}],
     sh: "test -e /dev/shm/first && exit 4; touch /dev/shm/first; exit 3"}
- name: restart-always
  spec: {restartPolicy: Always}
  main:
    sh: test -e /dev/shm/first && exec reporter mark=second sleep; touch /dev/shm/first; printf first >/dev/termination-log
    readinessProbe: &second {exec: {command: [test, -e, /dev/shm/second]}, periodSeconds: 1, timeoutSeconds: 300, failureThreshold: 300}
  until: "condition Ready: True"

# Running pods
- {name: running, main: {command: [reporter, sleep]}, until: "condition Ready: True"}
- {name: readiness-gate, spec: {readinessGates: [{conditionType: example.com/gate}]}, main: {command: [reporter, sleep]},
   until: "main ready: true"}
- {name: not-started, main: {command: [reporter, sleep], startupProbe: {exec: {command: ["false"]}, failureThreshold: 300}},
   until: "main state: running"}
- {name: init-running, init: [{name: first, command: [reporter, sleep]}], until: "first state: running"}

# Probes and hooks over the network
- name: http-probe
  values: [{port: 8080}, {port: web, path: "a b/ü?c=d#f"}, {scheme: HTTPS, port: 8443}]
  main:
    command: &server [reporter, serve, await=request]
    ports: [{name: web, containerPort: 8080}]
    readinessProbe: {httpGet: VALUE, periodSeconds: 1, timeoutSeconds: 300}
- name: http-probe-headers
  main:
    command: *server
    livenessProbe:
      httpGet:
        host: ""
        port: 8080
        httpHeaders: [{name: host, value: example.com}, {name: Accept, value: ""}, {name: x-a, value: "1"}, {name: X-A, value: "2"}]
      initialDelaySeconds: 1
      periodSeconds: 1
      timeoutSeconds: 300
      successThreshold: 1
      failureThreshold: 300
- {name: grpc-probe, main: {command: *server, readinessProbe: {grpc: {port: 8080, service: db}, periodSeconds: 1, timeoutSeconds: 300}}}
- name: http-post-start
  init:
  - name: server
    restartPolicy: Always
    command: [reporter, serve, trap]
    startupProbe: {tcpSocket: {host: "", port: 8080}, periodSeconds: 1, failureThreshold: 300}
  main:
    command: [reporter, await=request, await=ready, await=armed]
    lifecycle: {postStart: {httpGet: &get {host: "", port: 8443, scheme: HTTPS, path: /hook, httpHeaders: [{name: x-a, value: b}]}}}
    readinessProbe: *ready
- name: http-pre-stop
  main:
    command: [reporter, serve, trap, await=request]
    lifecycle: {preStop: {httpGet: *get}}
    livenessProbe: &killWhenArmed {exec: {command: [test, "!", -e, /dev/shm/armed]}, periodSeconds: 1, timeoutSeconds: 300,
       failureThreshold: 1}

# Probes and hooks with commands
- name: probe-variables
  main:
    command: [reporter, await=probe]
    env: [{name: A, value: a}, {name: B, value: $(A)}, {name: C, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
    readinessProbe:
      exec: {command: [sh, -c, 'echo "args: $0" >/dev/shm/new; mv /dev/shm/new /dev/shm/probe', "<$(A)> <$(B)> <$(C)> <$(D)>"]}
      periodSeconds: 1
      timeoutSeconds: 300
- name: hook-variables
  main:
    command: [reporter, await=hook, await=ready]
    env: [{name: A, value: a}]
    lifecycle: {postStart: {exec: {command: [sh, -c, 'echo "args: $0" >/dev/shm/new; mv /dev/shm/new /dev/shm/hook', "<$(A)>"]}}}
    readinessProbe: *ready
- name: hook-leaves-a-job
  main:
    command: [reporter, await=job, await=ready]
    # The job writes after the hook's own process has ended.
    lifecycle:
      postStart:
        exec:
          command:
          - sh
          - -c
          - (while test -e /proc/$$; do sleep 0.1; done; sleep 0.2; /bin/echo x;
            echo "write:" $? >/dev/shm/new; mv /dev/shm/new /dev/shm/job) &
    readinessProbe: *ready
- name: post-start-fails
  main: {command: [reporter, trap], lifecycle: {postStart: {exec: {command: [reporter, await=armed, exit=1]}}}}
- name: post-start-sleeps
  values: [0, 1]
  main: {command: [reporter, await=ready], lifecycle: {postStart: {sleep: {seconds: VALUE}}}, readinessProbe: *ready}

# Stopping
- {name: stop-by-liveness, main: {command: [reporter, trap], livenessProbe: *killWhenArmed}}
- {name: stop-signal-of-image, main: {image: "127.0.0.1:5000/app:1", command: [reporter, trap], livenessProbe: *killWhenArmed}}
- name: stop-by-startup
  main:
    command: [reporter, trap]
    startupProbe: {exec: {command: [reporter, await=armed, exit=1]}, periodSeconds: 1, timeoutSeconds: 300, failureThreshold: 2}
- name: stop-ignored
  values: [0, 1]
  spec: {terminationGracePeriodSeconds: VALUE}
  main: {command: [reporter, ignore, mark=armed, sleep], livenessProbe: *killWhenArmed}
- name: stop-without-handler
  # Under the policy Never, the kubelet stops the whole pod, and ignores the probe's grace period.
  spec: {restartPolicy: OnFailure, terminationGracePeriodSeconds: 2147483647}
  main:
    sh: test -e /dev/shm/first && exec reporter mark=second sleep; touch /dev/shm/first /tmp/armed; exec sleep 9999
    readinessProbe: *second
    livenessProbe:
      {exec: {command: [test, "!", -e, /tmp/armed]}, periodSeconds: 1, timeoutSeconds: 300, failureThreshold: 1,
         terminationGracePeriodSeconds: 1}
  until: "condition Ready: True"
- name: pre-stop
  spec: {terminationGracePeriodSeconds: 300}
  main: {command: [reporter, trap, await=hook], lifecycle: {preStop: {exec: {command: [reporter, as=hook, view]}}},
     livenessProbe: *killWhenArmed}
- {name: pre-stop-fails, main: {command: [reporter, trap], lifecycle: {preStop: {exec: {command: ["false"]}}},
   livenessProbe: *killWhenArmed}}
- {name: pre-stop-sleeps, main: {command: [reporter, trap], lifecycle: {preStop: {sleep: {seconds: 1}}}, livenessProbe: *killWhenArmed}}
- {name: sidecar, init: [{name: side, restartPolicy: Always, command: [reporter, view, trap, exit=5]}],
   main: {command: [reporter, await=armed]}}

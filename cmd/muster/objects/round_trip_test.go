package objects

import (
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// everything is a Pod manifest that sets most of the supported fields.
const everything = `
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: default, labels: {app: web}, annotations: {note: x}}
spec:
  restartPolicy: OnFailure
  terminationGracePeriodSeconds: 7
  nodeSelector: {disk: ssd}
  hostname: www
  readinessGates: [{conditionType: example.com/gate}]
  hostNetwork: true
  hostIPC: true
  securityContext: {runAsUser: 7, runAsGroup: 8, runAsNonRoot: true, supplementalGroups: [9], fsGroup: 10,
    seccompProfile: {type: RuntimeDefault}}
  volumes:
  - {name: disk, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  - {name: host, hostPath: {path: /srv, type: Directory}}
  initContainers:
  - {name: init, command: [setup], restartPolicy: OnFailure, resources: {requests: {cpu: 10m}, limits: {memory: 1Mi}}}
  - {name: side, command: [serve], restartPolicy: Always, startupProbe: {tcpSocket: {port: 80}},
     livenessProbe: {grpc: {port: 9000, service: health}}, lifecycle: {preStop: {sleep: {seconds: 3}}}}
  containers:
  - name: web
    image: example
    command: [serve]
    args: [all]
    workingDir: /srv
    env: [{name: A, value: b}, {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
    ports: [{name: http, containerPort: 80, hostPort: 80, protocol: TCP}]
    volumeMounts: [{name: disk, mountPath: /a, subPath: b/c, readOnly: true}, {name: memory, mountPath: /m}, {name: host, mountPath: /h}]
    restartPolicy: Never
    restartPolicyRules: [{action: Restart, exitCodes: {operator: NotIn, values: [1, 2]}}]
    securityContext: {runAsUser: 0, runAsGroup: 2, runAsNonRoot: false, readOnlyRootFilesystem: true,
      allowPrivilegeEscalation: false, capabilities: {add: [NET_RAW], drop: [ALL]}}
    lifecycle: {postStart: {exec: {command: [warm, up]}},
      preStop: {httpGet: {port: http, path: /bye, httpHeaders: [{name: X, value: why}]}}}
    livenessProbe: {exec: {command: ["true"]}, periodSeconds: 3, terminationGracePeriodSeconds: 4}
    readinessProbe: {httpGet: {port: http, path: /r, scheme: HTTPS, httpHeaders: [{name: X, value: why}]}, successThreshold: 2}
    startupProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 1, timeoutSeconds: 5, failureThreshold: 6}
`

// rolling is a manifest with Deployments that set all rollout fields, and with
// PodDisruptionBudgets.
const rolling = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: default}
spec:
  replicas: 3
  minReadySeconds: 5
  revisionHistoryLimit: 0
  progressDeadlineSeconds: 60
  paused: true
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 30%}}
  selector: {matchLabels: {app: web}, matchExpressions: [{key: app, operator: In, values: [web]}]}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, command: [x]}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: default}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, command: [x]}]}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: default}
spec: {minAvailable: 0, selector: {}, unhealthyPodEvictionPolicy: AlwaysAllow}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: default}
spec: {maxUnavailable: 20%}
`

func TestDeploymentsAndBudgetsRoundTrip(t *testing.T) {
	decode := func(text []byte) []manifest.Object {
		t.Helper()
		objects, err := manifest.Decode(text, "test", manifest.Options{})
		if err != nil {
			t.Fatal(err)
		}
		for _, o := range objects {
			if o.Failed() {
				t.Fatalf("%+v", o)
			}
			if o.Kind == "PodDisruptionBudget" {
				spec.DefaultPodDisruptionBudget(o.Value.(*spec.PodDisruptionBudget))
			} else {
				spec.DefaultDeployment(o.Value.(*spec.Deployment))
			}
		}
		return objects
	}
	for i, o := range decode([]byte(rolling)) {
		var printed any
		if o.Kind == "PodDisruptionBudget" {
			printed = object.JSONValue(kind.PodDisruptionBudget, wire.PodDisruptionBudgetToProto(o.Value.(*spec.PodDisruptionBudget), nil))
		} else {
			printed = object.JSONValue(kind.Deployment, wire.DeploymentToProto(o.Value.(*spec.Deployment)))
		}
		text, err := json.Marshal(printed)
		if err != nil {
			t.Fatal(err)
		}
		again := decode(text)[0]
		if diff := cmp.Diff(o.Value, again.Value); diff != "" {
			t.Errorf("document %d printed and applied again (-first +again):\n%s\n%s", i+1, diff, text)
		}
	}
}

// The output of "get -o yaml" decodes to the object that was applied.
func TestPodManifestRoundTrips(t *testing.T) {
	decode := func(text []byte) *spec.Pod {
		t.Helper()
		objects, err := manifest.Decode(text, "test", manifest.Options{KeepServerFields: true})
		if err != nil || len(objects) != 1 || len(objects[0].Errors) > 0 || objects[0].Value == nil {
			t.Fatalf("manifest: %v, %+v", err, objects)
		}
		p := objects[0].Value.(*spec.Pod)
		spec.DefaultPod(p)
		return p
	}
	applied := decode([]byte(everything))
	text, err := json.Marshal(object.JSONValue(kind.Pod, wire.PodToProto(applied)))
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(*applied.Spec, *decode(text).Spec); diff != "" {
		t.Errorf("printed and applied again (-first +again):\n%s\n%s", diff, text)
	}
}

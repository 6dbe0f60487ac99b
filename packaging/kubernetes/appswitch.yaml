# Installs AppSwitch on every Linux node with containerd. See docs/guides/kubernetes.md.
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: appswitch}
handler: appswitch
---
apiVersion: v1
kind: Namespace
metadata:
  name: appswitch
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: appswitch, namespace: appswitch}
---
# Some clusters, such as GKE's, admit pods of the system's priority classes only under a quota.
apiVersion: v1
kind: ResourceQuota
metadata: {name: appswitch, namespace: appswitch}
spec:
  hard: {pods: 100k}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [system-node-critical]}]
---
# The first agent stores the token of the switches' cluster here as `token`, and a secure cluster's key as `authority`.
apiVersion: v1
kind: Secret
metadata: {name: cluster, namespace: appswitch}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: appswitch}
rules:
  - {apiGroups: [""], resources: [pods, services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: appswitch}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: appswitch}
subjects: [{kind: ServiceAccount, name: appswitch, namespace: appswitch}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: appswitch, namespace: appswitch}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [cluster], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: appswitch, namespace: appswitch}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: appswitch}
subjects: [{kind: ServiceAccount, name: appswitch, namespace: appswitch}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: appswitch, namespace: appswitch}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: appswitch}
  # The old agent stays until the new one has synced, so connections stay direct.
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: appswitch}
    spec:
      # No runtimeClassName: this pod must start where AppSwitch is absent.
      serviceAccountName: appswitch
      priorityClassName: system-node-critical
      hostNetwork: true
      hostPID: true
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      initContainers:
        # Starts the switch on the node, outside this pod, and keeps it up.
        - name: install
          image: localhost/appswitch:latest
          imagePullPolicy: IfNotPresent
          restartPolicy: Always
          args: [kubernetes, install, --status-file=/status/switch]
          # The switch's settings, such as APPSWITCH_METRICS.
          env:
            # Open these ports between the nodes, for TCP and UDP.
            - &port-range {name: APPSWITCH_PORT_RANGE, value: 61000-64999}
          startupProbe:
            exec: &switch-is-up {command: [python3, -m, appswitch.features.kubernetes.probe, alive, /status/switch]}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 300
          readinessProbe:
            exec: {command: [python3, -m, appswitch.features.kubernetes.probe, ready, /status/switch]}
            periodSeconds: 3
            timeoutSeconds: 10
            failureThreshold: 1
          livenessProbe: {exec: *switch-is-up, periodSeconds: 20, timeoutSeconds: 10, failureThreshold: 9}
          resources:
            requests: {cpu: 10m, memory: 50Mi}
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: status, mountPath: /status}
      containers:
        - name: agent
          image: localhost/appswitch:latest
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - agent
            - --node=$(NODE_NAME)
            - --status-file=/status/agent
            # Remove these two to keep the nodes' switches apart. Traffic between nodes then uses the pod network.
            - --cluster-secret=appswitch/cluster
            - --node-address=$(NODE_ADDRESS)
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            - *port-range
            # A new cluster is encrypted, so its nodes need wireguard-tools, iproute2 and nftables. "true" creates
            # one without encryption. An existing cluster stays as it is.
            - {name: APPSWITCH_UNENCRYPTED, value: "false"}
          startupProbe:
            exec: &agent-is-synced {command: [python3, -m, appswitch.features.kubernetes.probe, ready, /status/agent]}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 300
          readinessProbe: {exec: *agent-is-synced, periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 2}
          livenessProbe:
            exec: {command: [python3, -m, appswitch.features.kubernetes.probe, alive, /status/agent]}
            periodSeconds: 20
            timeoutSeconds: 10
          resources:
            requests: {cpu: 20m, memory: 100Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: switch, mountPath: /run/appswitch, readOnly: true}
            - {name: status, mountPath: /status}
      volumes:
        - {name: switch, hostPath: {path: /run/appswitch}}
        - {name: status, emptyDir: {medium: Memory}}

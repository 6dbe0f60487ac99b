# Installs AppSwitch on every Linux node with containerd. See docs/kubernetes.md.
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
# The first agent stores the token of the switches' cluster here, under the key `token`.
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
        # Starts the switch on the node, outside this pod. Its settings go into `env`, such as APPSWITCH_METRICS.
        - name: install
          image: localhost/appswitch:latest
          imagePullPolicy: IfNotPresent
          args: [kubernetes, install]
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
      containers:
        - name: agent
          image: localhost/appswitch:latest
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - agent
            - --node=$(NODE_NAME)
            - --ready-file=/ready/synced
            # Remove these two to keep the nodes' switches apart. Traffic between nodes then uses the pod network.
            - --cluster-secret=appswitch/cluster
            - --node-address=$(NODE_ADDRESS)
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          startupProbe:
            exec: {command: [python3, -c, "import os; exit(0 if os.path.exists('/ready/synced') else 'not synced')"]}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 300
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
            - {name: ready, mountPath: /ready}
      volumes:
        - {name: switch, hostPath: {path: /run/appswitch}}
        - {name: ready, emptyDir: {medium: Memory}}

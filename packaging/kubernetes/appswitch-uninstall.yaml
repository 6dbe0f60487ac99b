# Removes AppSwitch from every Linux node. Delete appswitch.yaml first. See docs/guides/kubernetes.md.
apiVersion: v1
kind: Namespace
metadata:
  name: appswitch-uninstall
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: uninstall, namespace: appswitch-uninstall}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: appswitch-uninstall}
  template:
    metadata:
      labels: {app.kubernetes.io/name: appswitch-uninstall}
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      hostPID: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      initContainers:
        # Give it the same --containerd and APPSWITCH_RUN_DIR as the installer, if any.
        - name: uninstall
          image: localhost/appswitch:latest
          imagePullPolicy: IfNotPresent
          args: [kubernetes, uninstall]
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
      containers:
        # The pod is ready once its node is clean.
        - name: done
          image: localhost/appswitch:latest
          imagePullPolicy: IfNotPresent
          command: [python3, -c, "import signal; signal.pause()"]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true

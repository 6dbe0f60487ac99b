"""A stub that keeps `python3 -m appswitch.kubernetes.probe` working, which the DaemonSet of 0.4.0 runs."""

from appswitch.features import kubernetes

__path__ = kubernetes.__path__

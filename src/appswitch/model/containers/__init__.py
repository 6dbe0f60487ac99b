"""Values and decisions for containers. An *engine* is Docker, Podman or Kubernetes' runtime.

`container.py` describes one container, and `engine_namespace.py` the network namespace that its engine made, with the
routing to its addresses. `engine_tags.py` expresses the engine's network isolation as tags; `namespace_changes.py`
updates them. `detours.py` decides when traffic must cross the engine's network.
"""

"""The table's data about containers: engine namespaces, Kubernetes' ClusterIPs, and nodes with blocked ports."""

"""The load balancer for the Kubernetes API, which each node and each bridge runs."""

"""Kubernetes API helpers that all engines share: readiness, nodes and credentials."""

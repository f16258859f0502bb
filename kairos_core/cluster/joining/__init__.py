"""Decides with which server, token and configuration a node starts Kubernetes. No I/O."""

"""Warns before Kubernetes certificates expire, and renews them on one master at a time."""

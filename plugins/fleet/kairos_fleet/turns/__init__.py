"""Restarts of Kubernetes that a master needs for reasons of its own, one master at a time."""

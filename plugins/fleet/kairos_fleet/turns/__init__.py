"""Coordinates Kubernetes restarts outside of rollouts, so that only one master restarts at a time."""

"""A node's observations of the cluster: live peers, recent events, the masters' reports and rotations. No I/O.

`kairos_app.health` turns most of it into the findings of `kairos status`, `kairos doctor` and the dashboard.
"""

"""What a node observes about the cluster: who answers, recent events, the masters' reports and rotations. No I/O.

`kairos_app.health` turns most of it into the findings of `kairos status`, `kairos doctor` and the dashboard.
"""

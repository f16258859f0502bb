"""Findings about the cluster, for `kairos status`, `kairos doctor` and the dashboard. No I/O."""

"""Decides what a node must do in its cluster: reads the cluster state from the ledger and returns actions. No I/O."""

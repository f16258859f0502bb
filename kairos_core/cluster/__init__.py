"""Decides what a node must do in its cluster: reads a view of the ledger and returns actions. No I/O."""

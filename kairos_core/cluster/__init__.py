"""Decides what a node must do in its cluster: reads the cluster state from the ledger and returns actions. No I/O.

`view_builder` reads the ledger into a `View`. `controller` computes the `Actions` from it, with one subpackage for each
kind of decision.
"""

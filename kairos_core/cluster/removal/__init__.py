"""Removes nodes from the cluster, and machines from the network. No I/O."""

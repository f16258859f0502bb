"""Decides which nodes are masters, and how a master leaves or is replaced. No I/O."""

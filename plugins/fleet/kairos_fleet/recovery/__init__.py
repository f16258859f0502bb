"""Directs restores, rebuilds and changes of the masters, from the machine that has the operator key."""

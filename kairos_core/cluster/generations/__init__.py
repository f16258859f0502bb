"""Decides which cluster of a network is the current one, and how it is continued or replaced. No I/O."""

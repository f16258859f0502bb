"""Elects the first master of a new cluster. No I/O."""

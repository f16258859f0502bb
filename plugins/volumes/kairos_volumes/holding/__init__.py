"""Holds the backups of other nodes, without being able to read them."""

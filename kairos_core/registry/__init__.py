"""Finds and loads plugins, and selects the providers that a node uses."""

"""Builds and runs one agent from its configuration, state directory and plugins."""

"""Finds what the defaults of this version would stop, before it replaces a machine's agent."""

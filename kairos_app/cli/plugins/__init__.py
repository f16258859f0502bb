"""Finds the commands of plugins, and lists, installs, removes and creates plugins."""

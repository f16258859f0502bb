"""Installs, uninstalls and purges the service of the agent or of a relay."""

"""The commands that run the agent on this machine, and install or remove its service."""

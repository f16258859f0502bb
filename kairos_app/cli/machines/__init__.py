"""The commands that add and remove machines, and change their roles and their cluster."""

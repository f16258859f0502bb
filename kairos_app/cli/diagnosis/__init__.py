"""The commands that show the state of the cluster, and find its problems."""

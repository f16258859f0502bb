"""Describes and chooses the backups that leave the cluster, for the commands and for the agent. No I/O."""

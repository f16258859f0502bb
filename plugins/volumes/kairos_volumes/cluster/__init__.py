"""The work of a master: finds the volumes in Kubernetes, and checks that they have backups."""

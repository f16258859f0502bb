"""Takes the backups of the volumes on this node."""

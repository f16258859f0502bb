"""Copies the backups of volumes to the directory or bucket of `p2p.offsite`."""

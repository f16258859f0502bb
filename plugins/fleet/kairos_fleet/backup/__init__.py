"""Encrypted backups of the datastore, which the machines keep for each other."""

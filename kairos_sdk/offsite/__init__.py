"""Keeps a copy of backups outside the cluster, in a directory or an S3 bucket."""

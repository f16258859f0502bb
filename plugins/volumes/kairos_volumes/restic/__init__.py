"""Runs restic on a repository whose files are on other machines."""

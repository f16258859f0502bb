"""Proves that a backup restores: `kairos backup test`. A master starts an API server on it, in a sandbox."""

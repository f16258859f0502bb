"""Rollouts: one signed order changes many machines, a few at a time. See docs/explanation/rollouts.md."""

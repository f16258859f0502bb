"""Rollouts: one signed order changes many machines, in turns. See docs/explanation/rollouts.md."""

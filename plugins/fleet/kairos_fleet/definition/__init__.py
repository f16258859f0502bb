"""The cluster's definition: one numbered record that every machine follows. See docs/explanation/rollouts.md."""

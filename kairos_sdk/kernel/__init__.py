"""The kernel's network configuration as a desired state, and the reconciler that maintains it."""

"""The steps that a changed setting needs besides a restart, however the change has arrived."""

"""TCP port forwarding between peers."""

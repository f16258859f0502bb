"""Programs, ports and firewalls on this machine."""

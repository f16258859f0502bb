"""The agent's information about the VPN's nodes and WireGuard guest devices: their addresses and their state."""

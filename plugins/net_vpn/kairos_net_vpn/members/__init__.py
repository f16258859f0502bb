"""The agent's information about the VPN's nodes and guests: their addresses and their state."""

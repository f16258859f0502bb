"""The agent's view of the VPN's members: nodes and guests, with their addresses and state."""

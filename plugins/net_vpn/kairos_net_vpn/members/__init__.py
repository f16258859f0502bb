"""The agent's information about the VPN's nodes and WireGuard guest devices: their addresses and their state.

The node that adds a guest lists it in the bucket `vpn-peers`. The others accept it while that node holds the lease for
its address, and with an operator key only if it is signed. The guest's pre-shared key is derived from the network's key
and the guest's public key, with HKDF-SHA256.
"""

"""Derives the data that every VPN plugin needs from the ledger: peers, addresses, routes and WireGuard clients.

Nodes with different VPN plugins form one network, so they must read the same entries by the same rules.
"""

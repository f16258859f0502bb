"""Gives each node its address in the VPN. No I/O."""

"""Manages this machine's kernel resources: TUN device, UDP socket, interfaces, addresses, routes and offloads."""

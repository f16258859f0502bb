"""This machine and its kernel: the TUN device, the UDP socket, interfaces, addresses, routes and offloads."""

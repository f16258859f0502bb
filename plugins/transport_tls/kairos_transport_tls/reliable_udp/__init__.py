"""Reliable UDP: an ordered byte stream over the transport's UDP socket, for peers that are unreachable by TCP.

Hole punching gets UDP through two NATs, but rarely TCP. TLS runs over this stream as it does over TCP, so this layer
neither encrypts nor authenticates.

wire.py                the datagram formats          round_trip.py         round-trip time estimation
sender.py              segments and retransmission   congestion.py         congestion window and pacing
receiver.py            reordering and flow control   connection.py         both directions, and closing
address_validation.py  source address validation     connection_driver.py  a connection as an asyncio transport
endpoint.py            all connections of a node

All but the last two are pure: the time is an argument. The package is imported on first use.
"""

"""Pipes: reliable, ordered bytes over the transport's own UDP socket, for peers that no TCP reaches.

Two NATs let a datagram through once both sides have sent some, and a TCP connection seldom. TLS runs over a pipe as it
does over TCP, so a pipe itself encrypts nothing and believes nobody.

wire.py         the datagrams                    round_trip.py   how long an answer takes
congestion.py   how much may be under way        sender.py       bytes -> segments, until each has arrived
receiver.py     segments -> bytes                pipe.py         both directions and their end
proof.py        who receives at its address      carrier.py      a pipe as a transport of asyncio
exchange.py     all pipes of one node

All but the last two are pure: the time is an argument. They are loaded with the first datagram of a pipe.
"""

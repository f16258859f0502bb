"""The relay server, `kairos relay`. It needs no token, so anyone can run one.

limits.py                               the limits, and the connections per host (no I/O)
room_table.py                           the members of each room, and streams that are not yet accepted (no I/O)
forwarding.py  buffer_usage.py          split received bytes by receiver, and count buffered bytes by room (no I/O)
state.py  connection.py                 the state that all connections share, and their base class
handshake.py  session.py  stream.py     a connection before its hello, of a member, and of one end of a stream
relay.py                                admits connections, and closes idle ones
listening.py  dht_port.py  metrics.py   the TCP and UDP sockets, and the Prometheus metrics
"""

"""The relay itself, `kairos relay`: a process that anybody may run, without a token.

limits.py  hosts.py  throttle.py   what it gives to whom, and where it stops                         pure
rooms.py  calls.py                 who is in which room, and which streams wait for an answer        pure
forwarding.py                      received bytes, cut into runs of frames for one receiver          pure
memory.py                          buffered bytes by room, and who gives way at the limit            pure
connection.py                      what all connections have: flow control, memory and rate
greeting.py                        a connection until its hello
session.py  stream.py              the connection of a member, and one end of a stream
relay.py                           what the connections share; it lets them in and ends silent ones
listening.py  metrics.py           the sockets, and the figures for Prometheus
"""

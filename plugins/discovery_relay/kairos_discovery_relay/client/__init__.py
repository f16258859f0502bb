"""The member's side: how a node reaches others through relays.

credentials.py   the room and the members' numbers, from the token                          pure
hosts.py         which local host stands for which member                                   pure
datagrams.py     the local UDP sockets at which the services of this machine reach members
streams.py       the same for streams, each with a connection of its own to the relay
link.py          the connection to one relay
member.py        brings these together, and chooses the relay for each member
"""

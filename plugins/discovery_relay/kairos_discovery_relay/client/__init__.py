"""The relay client: connects a node to its peers through relays.

credentials.py     derives the room key and the member IDs from the token (no I/O)
hosts.py           assigns a loopback address to each member (no I/O)
health_probes.py   detects relays that do not deliver datagrams (no I/O)
datagrams.py       the local UDP sockets through which this node's services reach members
streams.py         the same for TCP streams; each has its own connection to the relay
http_proxy.py      connects through an HTTP proxy
link.py            the connection to one relay
client.py          combines these, and chooses the relay for each member
"""

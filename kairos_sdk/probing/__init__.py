"""NAT probing: finds a direct UDP path where hole punching fails, for example to a machine behind a symmetric NAT.

The *listener* is behind a NAT that keeps one external port for all destinations. It sends from a new socket to every
127th port of the other site, with a TTL that is too low to get there. Its own NAT then admits datagrams from those
ports. The *dialer* sends to the listener from one new socket after another, until its NAT picks one of those ports.

The usual way through a symmetric NAT is to scan its ports from the other side. A carrier may take that for an attack,
and a forged address would aim the scan at a third party. So here the datagrams to many ports expire on the way, and
those that arrive all go to one port. The listener's ports stay the same during an attempt, so neither more time nor
more dialers add entries to its router.

Both sides use new sockets. A router that tracks unsolicited packets has already moved the node's own socket to other
ports, so one method covers those routers too. The transport and the VPN's data plane take over the socket of a path.
Passing its packets through the agent would be slower, and would end with the agent.

Every machine behind the symmetric NAT dials the listener. With a single path between two sites, most pairs would need
two relays, and members relay for only one hop.
"""

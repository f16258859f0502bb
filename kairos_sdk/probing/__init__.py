"""NAT probing: finds a direct UDP path where hole punching fails, for example to a machine behind a symmetric NAT.

The *listener* is behind a NAT that keeps one external port for all destinations. It sends from a new socket to every
127th port of the other site, with a TTL that is too low to get there. Its own NAT then admits datagrams from those
ports. The *dialer* sends to the listener from one new socket after another, until its NAT picks one of those ports.
"""

"""Port mapping by UPnP, for routers that support neither PCP nor NAT-PMP.

In the agent:

orders.py     the messages between the agent and the child process (no I/O)
mapper.py     decides when to add, renew and delete mappings, and starts the child

In the child, which alone imports the UPnP library and reads the router's responses:

child.py      gives up its privileges, and carries out one order
router.py     finds the router's UPnP service, and keeps all requests at the router's address
table.py      changes this machine's entries in the router's table of mappings
"""

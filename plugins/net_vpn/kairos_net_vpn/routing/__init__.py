"""Kernel routes into the tunnel, for subnets behind other nodes and for pod networks."""

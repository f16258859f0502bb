"""Derives the key that signs orders and opens backups in a network without an operator key.

It does not change when the network's secret is rotated. Every member has it, and so has whoever gets the cluster's
file.
"""

from kairos_core import Identity, JobHost
from kairos_core.trust.signed_orders import TOKEN_KEY


def token_key_seed(host: JobHost) -> bytes:
    """Return the secret of `token_key`. Commands get it from the route `backup-key`."""
    return host.network_secret(TOKEN_KEY)


def token_key(host: JobHost) -> Identity:
    """Return the key that stands in for the operator key, while the network has none."""
    return Identity(token_key_seed(host))

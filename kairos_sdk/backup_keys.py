"""Chooses the key for which backups are encrypted: the operator key, or else one that is derived from the token.

The derived key does not change when the network's secret is rotated. Every member has it, and so has whoever gets the
cluster's file.
"""

from __future__ import annotations

from kairos_core import Identity, JobHost, PeerId


def token_key_seed(host: JobHost) -> bytes:
    """Return the secret of `token_key`. Commands get it from the route `backup-key`."""
    return host.network_secret("backup")


def token_key(host: JobHost) -> Identity:
    """Return the key that stands in for the operator key in backups, while the network has none."""
    return Identity(token_key_seed(host))


def backup_recipient(host: JobHost) -> PeerId:
    """Return the public key that new backups are encrypted for."""
    return host.operator or token_key(host).peer_id

"""The code by which a member of a network with an operator key shows which key and which network secret it has."""

from __future__ import annotations

import hmac

from kairos_core.model import PeerId

PROOF = "proof"
"""The field of a `peers` entry that has the code. A member without an operator key omits it."""

TOKEN_ORDERS = "token_orders"  # noqa: S105 - a name
"""The field of a `peers` entry that is true if the member takes orders that the token has signed, or still has some.

Kairos 0.9.0 omits it.
"""


def compute_proof(key: bytes, operator: PeerId, peer: PeerId) -> bytes:
    """Return the code of `peer` if it trusts `operator`. `key` is derived from the network secret."""
    return hmac.digest(key, operator.public_key + peer.public_key, "sha256")[:16]

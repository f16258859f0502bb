"""The orders of a network without an operator key. They are ledger values, signed with the token's key. No I/O.

    value = {"text": JSON text, "signature": Ed25519("kairos volume order 1" | key | newline | text), in hexadecimal}

Their keys and contents are those in `orders.py`. Once a machine has an operator key, it ignores them.
The core's signed values would do, but a machine of 0.9.0 without an operator key reads only these.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from kairos_core import Identity, PeerId
from kairos_core.crypto.identity import is_signed_by

_CONTEXT = "kairos volume order 1"


def sign_value(identity: Identity, key: str, content: object) -> dict[str, str]:
    """Return the ledger value for an order."""
    text = json.dumps(content, separators=(",", ":"))
    return {"text": text, "signature": identity.sign(_message(key, text)).hex()}


def verified(signer: PeerId, prefix: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the orders among some ledger values. In `values` and in the result, the keys lack the prefix."""
    found = {}
    for name, value in values.items():
        match value:
            case {"text": str(text), "signature": str(signature)}:
                with suppress(ValueError, RecursionError):
                    if _is_signed(signer, _message(prefix + name, text), bytes.fromhex(signature)):
                        found[name] = json.loads(text)
    return found


def _message(key: str, text: str) -> bytes:
    return f"{_CONTEXT}{key}\n{text}".encode()


# The orders are read again after each change of the ledger. At 16 kB for a value, the cache stays below 8 MB.
_is_signed = lru_cache(maxsize=500)(is_signed_by)

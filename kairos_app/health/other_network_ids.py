"""The summary of a bridge whose token is in use, but only under other network ids. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from kairos_app.health.summary import NETWORK
from kairos_core.config.values import is_network_id
from kairos_core.model import Finding, Severity

MAX_NAMED = 5
"""Network ids in the message. A member can invent any number of them."""


def examine_network_ids(own: str, claimed: Iterable[str], *, has_file: bool) -> Finding | None:
    """Return a finding that names the other ids, the most used first; None if there is none.

    `claimed` has one id for each machine, as that machine wrote it. An invalid one is left out: it is not safe to
    show, and no bridge could select it.
    """
    uses = Counter(filter(is_network_id, claimed))
    ids = sorted(uses, key=lambda each: (-uses[each], each))
    if not ids:
        return None
    listed = ", ".join(map(repr, ids[:MAX_NAMED]))
    if len(ids) > MAX_NAMED:
        listed += f" and {len(ids) - MAX_NAMED} more"
    message = f"no machine has the network id {own!r}, but machines with this token have {listed}"
    wanted = ids[0] if len(ids) == 1 else "ID"
    remedy = f"start the bridge with --network-id {wanted}"
    if has_file:
        remedy = f"set p2p.network_id to {wanted} in this computer's file, or {remedy}"
    remedy += f". If {own!r} is a new cluster, start its machines"
    return Finding(NETWORK, Severity.NOTE, message, remedy, code="no-machines")

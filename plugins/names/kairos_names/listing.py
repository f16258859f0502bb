"""Lists the network's DNS names for `kairos name list` and for the dashboard. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kairos_core import Member
from kairos_names.patterns import PATTERNS
from kairos_names.zone import DOMAIN, RECORDS, make_zone


def describe_names(
    members: Sequence[Member], cluster: str, values: Mapping[str, Any], signed: Mapping[str, Any]
) -> tuple[list[dict[str, Any]], list[str]]:
    """Return the `name`, `kind` and `answers` of each DNS name, and the warnings. `values` is the ledger bucket."""
    records = {key.removeprefix(RECORDS): value for key, value in values.items() if key.startswith(RECORDS)}
    machines = make_zone(members, {}, cluster).names.keys() - signed.keys()
    zone = make_zone(members, records, cluster, signed=signed)
    rows = [(f"{name}.{DOMAIN}", "machine" if name in machines else "record", at) for name, at in zone.names.items()]
    for key, record in values.items():
        if key.startswith(PATTERNS) and isinstance(record, dict):
            rows.append((key.removeprefix(PATTERNS), "pattern", tuple(f"{kind} {at}" for kind, at in record.items())))
    return [{"name": name, "kind": kind, "answers": answers} for name, kind, answers in rows], zone.faults

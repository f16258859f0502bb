"""Builds the DNS zone `kairos` from the network's machines and the DNS records in the ledger. No I/O.

A zone contains only validated host names and IP addresses, so files and manifests can use them without escaping.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Any

from kairos_core import Member
from kairos_names.patterns import PATTERNS

DOMAIN = "kairos"
RECORDS = "names/"
"""The prefix of records in the bucket `values`: `names/db` is `["10.1.0.50"]`."""

TTL = 5
"""Seconds for which resolvers cache an answer. A higher value saves queries, but delays address changes."""

MAX_NAME = 100
"""Maximum characters of a name without the domain; a ledger key allows 128."""

MAX_RECORDS = 1000
"""Maximum number of records. A higher value lets a member slow down lookups on all machines, and exceed the 1 MiB limit
of a ConfigMap."""

MAX_ADDRESSES = 4
"""Maximum number of addresses per record, for the same reasons."""

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")  # RFC 1123, 2.1


@dataclass(slots=True)
class Zone:
    """A DNS zone: maps names (without .kairos) to IP addresses.

    The names of machines are listed first. `faults` has a warning for each ignored name. `applications` are the names
    that come from Ingresses.
    """

    names: dict[str, tuple[str, ...]] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)
    applications: frozenset[str] = frozenset()

    def find(self, name: str) -> tuple[str, ...]:
        """Return the addresses of a DNS name. If it has none, return those of the closest matching wildcard."""
        labels = name.split(".")
        wildcards = (".".join(("*", *labels[depth:])) for depth in range(1, len(labels) + 1))
        return next((self.names[each] for each in (name, *wildcards) if each in self.names), ())

    def host_lines(self) -> list[str]:
        """Return the zone in the format of hosts(5), which has no wildcards."""
        plain = (name for name in self.names if not name.startswith("*"))
        return [f"{address} {name}.{DOMAIN}" for name in plain for address in self.names[name]]


def make_zone(
    members: Iterable[Member],
    records: Mapping[str, object],
    cluster: str,
    *,
    signed: Mapping[str, object] | None = None,
    applications: Mapping[str, object] | None = None,
) -> Zone:
    """Build a cluster's DNS zone. In a conflict, signed records win, then machines, applications and other records."""
    zone = Zone()
    signed = signed or {}
    _add_machines(zone, members, cluster)
    machines = set(zone.names)
    _add_records(zone, applications or {})
    served = Zone({name: found for name, found in zone.names.items() if name not in machines})
    unsigned = {name: record for name, record in records.items() if name not in signed}
    for name in list(filter(served.find, unsigned)) if served.names else ():
        del unsigned[name]
        zone.faults.append(f"the record {name!a} is ignored: an Ingress has this name")
    _add_records(zone, unsigned)
    protected = Zone(faults=zone.faults)
    _add_records(protected, signed)
    for name in list(filter(protected.find, zone.names)) if signed else ():
        del zone.names[name]
        zone.faults.append(f"{name!a} is ignored: a signed record covers this name")
    zone.applications = frozenset(served.names.keys() & zone.names.keys())
    zone.names |= protected.names
    return zone


def describe_names(
    members: Sequence[Member],
    cluster: str,
    values: Mapping[str, Any],
    signed: Mapping[str, Any],
    applications: Mapping[str, object] | None = None,
) -> tuple[list[dict[str, Any]], list[str]]:
    """Return the `name`, `kind` and `answers` of each DNS name, and the warnings. `values` is the ledger bucket."""
    records = {key.removeprefix(RECORDS): value for key, value in values.items() if key.startswith(RECORDS)}
    machines = make_zone(members, {}, cluster).names.keys() - signed.keys()
    zone = make_zone(members, records, cluster, signed=signed, applications=applications)
    kinds = dict.fromkeys(machines, "machine") | dict.fromkeys(zone.applications, "application")
    rows = [(f"{name}.{DOMAIN}", kinds.get(name, "record"), at) for name, at in zone.names.items()]
    for key, record in values.items():
        if key.startswith(PATTERNS) and isinstance(record, dict):
            rows.append((key.removeprefix(PATTERNS), "pattern", tuple(f"{kind} {at}" for kind, at in record.items())))
    return [{"name": name, "kind": kind, "answers": answers} for name, kind, answers in rows], zone.faults


def _add_records(zone: Zone, records: Mapping[str, object]) -> None:
    if len(records) > MAX_RECORDS:
        zone.faults.append(f"only the first {MAX_RECORDS} of {len(records)} records are used")
    for name in sorted(records)[:MAX_RECORDS]:
        try:
            if name in zone.names:
                raise ValueError("a machine already has this name")
            zone.names[name] = parse_record(name, records[name])
        except ValueError as error:
            zone.faults.append(f"the record {name!a} is ignored: {error}")


def parse_record(name: str, addresses: object) -> tuple[str, ...]:
    """Validate a DNS record and return its addresses. Raises ValueError."""
    if not _is_host_name(name.removeprefix("*.")):
        raise ValueError(
            f"a DNS name must have at most {MAX_NAME} letters, digits, hyphens and dots, like db or *.apps"
        )
    if not isinstance(addresses, list | tuple) or not 0 < len(addresses) <= MAX_ADDRESSES:
        raise ValueError(f"a DNS record must have a list of 1 to {MAX_ADDRESSES} addresses")
    return tuple(dict.fromkeys(map(_parse_address, addresses)))


def _parse_address(text: object) -> str:
    with suppress(ValueError):
        if isinstance(text, str) and "%" not in text:  # Python accepts any text after %, even line breaks
            return str(ip_address(text))
    raise ValueError(f"{str(text)[:50]!a} is not a valid IP address (example: 10.1.0.50)")


def _is_host_name(name: str) -> bool:
    return len(name) <= MAX_NAME and all(_LABEL.fullmatch(label) for label in name.split("."))


def _add_machines(zone: Zone, members: Iterable[Member], cluster: str) -> None:
    claims: dict[str, list[Member]] = {}
    for member in members:
        if member.address is not None:
            claims.setdefault(member.name.lower(), []).append(member)
    for name, claimants in sorted(claims.items()):
        holder = _holder(claimants, cluster) if _is_host_name(name) else None
        by_id = {each.peer.short.lower(): (str(each.address),) for each in claimants if each is not holder}
        zone.names |= {alias: found for alias, found in by_id.items() if alias not in zone.names}
        if holder is not None:
            zone.names.setdefault(name, (str(holder.address),))
        else:
            why = f"the name of {len(claimants)} machines" if _is_host_name(name) else "not a valid host name"
            aliases = " or ".join(f"{alias}.{DOMAIN}" for alias in list(by_id)[:3])
            zone.faults.append(f"{name[:MAX_NAME]!a} is {why}: use {aliases}")


def _holder(claimants: Sequence[Member], cluster: str) -> Member | None:
    """Choose which machine gets a duplicate name: prefer one in this cluster, then a live one. Return None on a tie."""
    ranks = [(each.cluster == cluster, each.alive) for each in claimants]
    best = max(ranks)
    return claimants[ranks.index(best)] if ranks.count(best) == 1 else None

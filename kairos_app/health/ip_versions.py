"""The finding about machines that do not answer because this machine lacks their IP version. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kairos_core.health.situation import Situation
from kairos_core.model import Address, Finding, PeerId, Severity
from kairos_sdk.overlay.entries import read_ip_versions, versions_of
from kairos_sdk.overlay.ip_versions import ADD_IP_VERSION, describe_missing_version, has_no_common_version
from kairos_sdk.overlay.lan import Lan

_CHECK = "IP version"
_CODE = "no-common-ip-version"


def examine_absent_nodes(it: Situation, lan: Lan, entries: Mapping[PeerId, Mapping[str, Any]]) -> Iterator[Finding]:
    """Report the offline nodes that have only the IP version that this machine lacks. `entries` is the topic `vpn`."""
    others = it.nodes - {it.view.me}
    absent = others - it.view.alive
    apart = [peer for peer in absent if has_no_common_version(lan, *read_ip_versions(entries.get(peer, {})))]
    online_versions = (read_ip_versions(entries.get(peer, {}))[0] for peer in others - absent)
    if apart and frozenset((4, 6)) not in online_versions:  # a node with both would connect them
        message = describe_missing_version(lan.versions, map(it.name_of, apart))
        yield Finding(_CHECK, Severity.WRONG, message, ADD_IP_VERSION, code=_CODE)


def examine_seeds(lan: Lan, seeds: Sequence[Address], *, is_bridge: bool) -> Iterator[Finding]:
    """Report, on a machine that knows no other node, that it lacks the IP version of all addresses in `p2p.peers`."""
    hosts = [seed.host for seed in seeds if seed.host not in (*lan.hosts, "127.0.0.1")]
    if hosts and all(has_no_common_version(lan, versions_of([host]), [host]) for host in hosts):
        missing = 6 if 4 in lan.versions else 4
        message = f"no machine answers: p2p.peers has only IPv{missing} addresses, and this machine has no IPv{missing}"
        verdict = Severity.WRONG if is_bridge else Severity.NOTE  # a new node may still be found in other ways
        yield Finding(_CHECK, verdict, message, f"{ADD_IP_VERSION}. List that address in p2p.peers", code=_CODE)

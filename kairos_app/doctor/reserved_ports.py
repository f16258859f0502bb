"""Checks that a connection to each reserved port arrives at this machine, and not at a pod."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

from kairos_core import Finding, Inbound, KairosError, Severity
from kairos_core.config import Config
from kairos_core.interfaces.job import ReservedPort
from kairos_core.model import Command, Remedy
from kairos_core.registry.builtin_names import network_ports
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry
from kairos_core.registry.selection import selected_names
from kairos_sdk.firewall.reserved_ports import purposes_of, reserved_ports
from kairos_sdk.firewall.rules import INSTALL_NFT
from kairos_sdk.host.listening_ports import is_accepted_here, is_listening

CHECK = "reserved ports"

TIMEOUT = 2.0
"""Seconds for a connection to this machine. The kernel answers, however busy the program is."""

_BLOCKED = "is blocked, although a program listens on it"
_FIND = "kubectl get services --all-namespaces"


class Target(NamedTuple):
    """A TCP port of one of this machine's addresses."""

    address: str
    number: int
    purpose: str


def configured_ports(config: Config, plugins: PluginRegistry, inbound: Inbound) -> list[ReservedPort]:
    """Return the ports that an agent with this configuration reserves."""
    assert config.p2p is not None
    ports = network_ports(config)
    with suppress(KairosError):  # the agent does not start then, and says why
        for offer in plugins.select(Kind.JOB, selected_names(Kind.JOB, config, config.p2p, plugins)):
            with suppress(KairosError):  # a job that cannot be created does not run
                ports += offer.create(config.settings).reserved_ports()
    return reserved_ports(ports, inbound)


def examine_reserved(
    ports: Sequence[ReservedPort], own: Sequence[str], vpn: Sequence[str], *, has_nft: bool
) -> Iterator[Finding]:
    """Connect to each reserved TCP port on loopback, this machine's `own` addresses, and those in the `vpn`.

    UDP has no connection to observe.
    """
    targets = list(dict.fromkeys(_targets(ports, own, vpn)))
    with ThreadPoolExecutor(max_workers=32) as pool:
        problems = list(pool.map(_probe, targets))
    failed: dict[tuple[int, str, str], list[str]] = {}
    for target, problem in zip(targets, problems, strict=True):
        if problem:
            failed.setdefault((target.number, target.purpose, problem), []).append(target.address)
    for (number, purpose, problem), addresses in failed.items():
        message = f"TCP port {number} of {', '.join(addresses)}, which this node needs for {purpose}, {problem}"
        if problem == _BLOCKED and has_nft and "127.0.0.1" in addresses:  # kube-proxy does not filter that address
            advice = "let this machine's firewall accept all traffic on the loopback interface"
            yield Finding(CHECK, Severity.NOTE, message, advice, code="reserved-port-taken", subject=str(number))
            continue
        remedy = Remedy(f"change the Service or the host port that has port {number}. See: ", Command(_FIND))
        if problem == _BLOCKED:
            remedy = Remedy("check this machine's firewall, or ", remedy)
        if not has_nft:
            remedy = Remedy(INSTALL_NFT, ", or ", remedy)
        yield Finding(CHECK, Severity.WRONG, message, remedy, code="reserved-port-taken", subject=str(number))
    if not failed:
        yield Finding(CHECK, Severity.OK, "no Service or pod has taken a TCP port that this node needs")


def _targets(ports: Sequence[ReservedPort], own: Sequence[str], vpn: Sequence[str]) -> Iterator[Target]:
    for reserved in ports:
        addresses = vpn if reserved.is_only_in_vpn else ("127.0.0.1", *own, *vpn)
        for protocol, number in purposes_of([reserved]):
            if protocol == "tcp":
                yield from (Target(address, number, reserved.purpose) for address in addresses)


def _probe(target: Target) -> str:
    """Return what is wrong with a port, as the end of a sentence, or ""."""
    try:
        with socket.create_connection((target.address, target.number), TIMEOUT) as connection:
            return "" if is_accepted_here(connection) else "leads to a pod"
    except OSError:
        # kube-proxy refuses connections to a Service that has no ready pod.
        return _BLOCKED if is_listening(target.address, target.number) else ""

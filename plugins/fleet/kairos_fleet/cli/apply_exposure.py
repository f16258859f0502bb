"""Lists for the plan of `kairos apply` what becomes reachable from outside the VPN, and what no longer is."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_core import KairosError
from kairos_core.model import API_PORT
from kairos_fleet.apply.layers import Values, is_below
from kairos_fleet.apply.limits import OwnReader
from kairos_fleet.cli.apply_consequences import in_force, names_of
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.firewall.settings import SECTION, OpenPorts, Policy, Reach
lazy from kairos_app.cli.kubeconfig import fetch_kubeconfig
lazy from kairos_sdk.kubernetes.client import KubernetesClient
lazy from kairos_sdk.kubernetes.served_ports import ServedPort, served_hosts, served_ports

_SETTINGS = (SECTION, "p2p.apps.private", "p2p.vpn.firewall", "p2p.vpn.use", "p2p.vpn.create")

_OF_KUBERNETES = {
    f"{API_PORT}/tcp": "Kubernetes' API",
    "10250/tcp": "the kubelet",
    "2379/tcp": "etcd",
    "2380/tcp": "etcd",
    "8472/udp": "the pods' tunnel, which has no authentication",
}

_WEB_PORTS = ("80/tcp", "443/tcp")


def exposure_lines(api: ApiClient, values: Mapping[Machine, tuple[Values, Values]], own: OwnReader) -> list[str]:
    """Return the lines of the plan. `values` has each machine's applied settings before and after the change."""
    groups: dict[tuple[Policy, Policy], list[Machine]] = {}
    for machine, (old, new) in values.items():
        if any(old.get(key) != new.get(key) for key in (*old, *new) if is_below(key, _SETTINGS)):
            before, after = (_policy(in_force(each, own(machine) or {})) for each in (old, new))
            if before != after:
                groups.setdefault((before, after), []).append(machine)
    if not groups:
        return []
    lines = []
    try:
        ports, hosts = asyncio.run(_served(KubernetesClient(fetch_kubeconfig(api), "kairos")))
    except KairosError as error:
        ports = []
        hosts = []
        lines.append(f"The Services and host names that become reachable cannot be listed: {error}")
    for (before, after), machines in groups.items():
        lines += describe_exposure(before, after, ports, hosts, names_of(machines))
    return [printable(line) for line in lines]


def describe_exposure(
    before: Policy, after: Policy, ports: Sequence[ServedPort], hosts: Sequence[str], machines: str
) -> Iterator[str]:
    """Yield a heading for each kind of change on these machines, and a line for each thing that it affects. No I/O."""
    changed: dict[str, list[str]] = {}

    def note(old: Reach, new: Reach, names: Sequence[str]) -> None:
        if new != old:
            heading = f"Reachable from {new.origin}" if new > old else f"No longer reachable from {old.origin}"
            changed.setdefault(heading, []).extend(names)

    for port, owner in _OF_KUBERNETES.items():
        old, new = (each.reach(port, is_of_kubernetes=True) for each in (before, after))
        note(old, new, [f"{owner}, at {port}"])
    for served in sorted(ports, key=lambda each: each.owner):
        note(before.reach(served.port), after.reach(served.port), [f"{served.owner}, at {served.port}"])
    for port in dict.fromkeys((*_WEB_PORTS, *(each.port for each in ports if each.is_web))):
        note(before.reach(port), after.reach(port), hosts)
    for heading, names in changed.items():
        if names:
            yield f"{heading}, on {machines}:"
            yield from (f"  {name}" for name in dict.fromkeys(names))


async def _served(client: KubernetesClient) -> tuple[list[ServedPort], list[str]]:
    return await served_ports(client), await served_hosts(client)


def _policy(settings: Mapping[str, Any]) -> Policy:
    def listed(reach: Reach) -> tuple[str, ...]:
        return tuple(str(each).lower() for each in settings.get(f"{SECTION}.{reach.key}") or ())

    return Policy(
        closes_kubernetes=all(settings.get(f"p2p.vpn.{key}") is not False for key in ("firewall", "use", "create")),
        private=settings.get("p2p.apps.private"),
        open_ports=OpenPorts(internet=listed(Reach.INTERNET), private=listed(Reach.PRIVATE)),
    )

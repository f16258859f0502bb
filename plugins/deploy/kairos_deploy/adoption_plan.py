"""What the machines report of a running k3s, whether they are one whole cluster, and the plan to adopt it. No I/O."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from kairos_deploy.config_file import RELEASE
from kairos_deploy.processes import DeployError

_OF_ONE_SERVER = "--tls-san="
"""Servers often differ in this flag, and a further name in a certificate does no harm."""

_STATES = {name: name for name in ("", "taken", "confirmed")}


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """One machine's k3s. The values come from the machine, and are untrusted.

    `state` is "", then "taken" once Kairos has changed its files, and "confirmed" once it has worked under Kairos. The
    fields from `datastore` on are set only for a server. `shared` names its flags that all masters would get.
    """

    name: str
    address: str
    cluster: str
    version: str
    unit: str
    files: tuple[str, ...] = ()
    state: str = ""
    datastore: str = ""
    port: int = 0
    is_first: bool = False
    shared: frozenset[str] = frozenset()
    nodes: frozenset[str] = frozenset()
    has_upgrade_controller: bool = False

    @classmethod
    def parse(cls, text: str) -> Survey:
        """Read the output of `kairos k3s adoption survey`. Raises DeployError."""
        try:
            found = json.loads(text)
            return cls(
                name=str(found["name"]),
                address=str(ip_address(str(found["address"]))),
                cluster=bytes.fromhex(found["cluster"]).hex(),
                version=str(found["version"]),
                unit=str(found["unit"]),
                files=tuple(map(str, found["files"])),
                state=_STATES[found.get("state", "")],
                datastore=str(found.get("datastore", "")),
                port=int(found.get("port", 0)),
                is_first=found.get("is_first") is True,
                shared=frozenset(map(str, found.get("shared", ()))),
                nodes=frozenset(map(str, found.get("nodes", ()))),
                has_upgrade_controller=found.get("has_upgrade_controller") is True,
            )
        except ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError:
            raise DeployError("its description of k3s is invalid") from None

    @property
    def is_server(self) -> bool:
        return bool(self.datastore)


def find_conflicts(surveys: Mapping[str, Survey]) -> Iterator[str]:
    """Yield the reasons why these machines, by their host names, are not one whole cluster that Kairos can adopt."""
    servers = {host: each for host, each in surveys.items() if each.is_server}
    if len({each.cluster for each in surveys.values()}) > 1:
        groups = _grouped({host: each.cluster for host, each in surveys.items()})
        yield f"these machines belong to different clusters: {'; '.join(groups.values())}. Adopt one at a time"
        return
    if not servers:
        yield "none of these machines is a server. Name all machines of the cluster"
        return
    # Clusters share their certificate authority if their owner has supplied it, or has cloned a server.
    for host, server in servers.items():
        unknown = [other for other, each in surveys.items() if each.name not in server.nodes]
        if unknown and not server.state:
            yield f"the server {host} has no Node for {', '.join(unknown)}. Adopt one cluster at a time"
            return
    if len(servers) > 1 and any(each.datastore != "etcd" for each in servers.values()):
        yield f"the servers {', '.join(servers)} do not share their data, which needs etcd. Adopt one cluster at a time"
        return
    names = _grouped({host: each.name for host, each in surveys.items()})
    if len(names) < len(surveys):
        yield f"two machines have the same Node: {'; '.join(f'{hosts}: {name}' for name, hosts in names.items())}"
    if missing := sorted(frozenset().union(*(each.nodes for each in servers.values())) - names.keys()):
        yield (
            f"the cluster also has the Nodes {', '.join(missing)}. Name their machines too. If one no longer exists: "
            f"kubectl delete node {shlex.quote(missing[0])}"
        )
    versions = _grouped({host: each.version for host, each in surveys.items()})
    if len(versions) > 1:
        listed = "; ".join(f"{hosts}: {version}" for version, hosts in versions.items())
        yield f"the machines have different versions of k3s ({listed}). Finish that upgrade first"
    elif not RELEASE.fullmatch(version := min(versions)):
        yield f"{version} is no release of k3s"
    for flag in sorted(frozenset().union(*(each.shared for each in servers.values()))):
        lacking = [host for host, each in servers.items() if flag not in each.shared]
        if lacking and not flag.startswith(_OF_ONE_SERVER):
            yield f"Kairos gives {flag} to all servers, and {', '.join(lacking)} lacks it. Set it on all or on none"


def in_order(surveys: Mapping[str, Survey]) -> list[str]:
    """Return the hosts in the order of their restarts. Each run must find the same first server."""

    def rank(host: str) -> tuple[bool, bool, str]:
        return not surveys[host].is_server, not surveys[host].is_first, surveys[host].name

    return sorted(surveys, key=rank)


def role_of(host: str, surveys: Mapping[str, Survey]) -> str:
    """Return the `p2p.role` with which the election confirms what a machine is already."""
    if not surveys[host].is_server:
        return "worker"
    if sum(each.is_server for each in surveys.values()) == 1:
        return "master"
    return "master/clusterinit" if host == in_order(surveys)[0] else "master/ha"


def describe_plan(surveys: Mapping[str, Survey]) -> Iterator[str]:
    """Yield the lines of the plan. They contain the machines' texts."""
    hosts = in_order(surveys)
    first = surveys[hosts[0]]
    servers = [each for each in surveys.values() if each.is_server]
    datastore = "SQLite" if first.datastore == "sqlite" else first.datastore
    yield f"Adoption is experimental. Kairos takes over this k3s {first.version} with {datastore}, in this order:"
    for host in hosts:
        each = surveys[host]
        role = "server" if each.is_server else "agent"
        yield f"  {host}: the {role} {each.name} at {each.address}, from {each.unit}.service"
        yield from (f"    changes {file}" for file in each.files)
    yield f"It backs up the cluster on {hosts[0]}, and keeps a copy of each file that it replaces."
    pause = " The API pauses while a server restarts, so controllers may exit." if len(servers) < 3 else ""
    yield f"Then it restarts k3s once on each machine. That stops no container.{pause}"
    yield "It adds its own objects to the cluster, and gives the cluster's join token to each machine of its network."
    yield "Unless you turn these off, it backs up volumes, adds .kairos to CoreDNS, and runs DNS and ingress twice."
    yield "Afterwards, do not run k3s' installer, Ansible or k3sup on these machines: they would undo Kairos' settings."
    yield from _warnings(servers)


def _warnings(servers: Sequence[Survey]) -> Iterator[str]:
    if any(each.has_upgrade_controller for each in servers):
        yield (
            "Warning: system-upgrade-controller would go on changing the version of k3s. To leave that to Kairos, "
            "delete its Plans: kubectl delete plans.upgrade.cattle.io --all --all-namespaces"
        )
    if len(servers) == 2:
        yield "Warning: two servers stop if either one fails. Add a third later."


def _grouped(values: Mapping[str, str]) -> dict[str, str]:
    """Return the hosts that have each value."""
    return {value: ", ".join(host for host in values if values[host] == value) for value in values.values()}

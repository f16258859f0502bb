"""Examines this machine's k3s before an adoption. Changes nothing."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from kairos_core import EngineError
from kairos_engine_k3s.adoption.installation import Installation
from kairos_engine_k3s.adoption.node import Node, administrator, read_node
from kairos_engine_k3s.adoption.refusals import refusals_of_files, refusals_of_node, refusals_of_version
from kairos_engine_k3s.adoption.translation import Addresses, changed_files, node_addresses, settings_for
from kairos_engine_k3s.binary import program_version
from kairos_engine_k3s.cluster_settings import K3sClusterSettings
from kairos_engine_k3s.release import version_problem
from kairos_engine_k3s.server_directory import ServerDirectory
from kairos_engine_k3s.settings import ServerSettings
from kairos_sdk.service.installed_files import Disk


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """A k3s that Kairos can adopt. Only the `summary` has no secrets, and leaves the machine."""

    installation: Installation
    settings: dict[str, Any] = field(repr=False)
    changes: dict[str, str | None] = field(repr=False)
    summary: dict[str, Any]


async def survey(installation: Installation, disk: Disk) -> Survey:
    """Return what an adoption would do with this k3s. Raises EngineError with the reasons against it."""
    refuse(refusals_of_files(installation, disk))  # first, because some of these have no Node
    version = await program_version(str(disk.path(installation.unit.command[0])))
    if problem := version_problem(version):
        raise EngineError(f"{problem}. First upgrade k3s with its own installer, one minor version at a time")
    launch = installation.launch
    node = await read_node(launch, disk)
    addresses = Addresses.read()
    refuse((*refusals_of_version(installation, node, version), *refusals_of_node(installation, node, addresses)))
    settings = settings_for(installation, node, addresses)
    changes = changed_files(installation, disk)
    summary = _summary(installation, node) | {"files": list(changes)}
    if launch.is_server:
        summary |= await _summary_of_server(installation, settings, disk)
    return Survey(installation=installation, settings=settings, changes=changes, summary=summary)


def refuse(reasons: Iterable[str]) -> None:
    """Raise EngineError if there are reasons against an adoption."""
    if text := ". Also, ".join(reasons):
        raise EngineError(text)


def _summary(installation: Installation, node: Node) -> dict[str, Any]:
    return {
        "name": node.name,
        "address": node_addresses(installation, node)[0],
        "cluster": node.cluster,
        "version": node.version,
        "unit": installation.unit.name,
    }


async def _summary_of_server(installation: Installation, settings: dict[str, Any], disk: Disk) -> dict[str, Any]:
    launch = installation.launch
    datastore = ServerDirectory(disk, launch.data_directory).kind
    if datastore is None:
        raise EngineError(f"it is a server, but has no datastore in {launch.data_directory}/server/db")
    cluster = administrator(launch, disk)
    nodes = await cluster.list("Node", only_metadata=True)
    deployments = await cluster.list("apps/v1/Deployment", only_metadata=True)
    block = ServerSettings(args=tuple(settings["k3s"]["args"]), env=dict(launch.environment))
    return {
        "datastore": datastore,
        "port": launch.port,
        "is_first": not installation.value("server"),
        "shared": [each.name for each in K3sClusterSettings(disk, lambda: block).own()],
        "nodes": [each["metadata"]["name"] for each in nodes],
        "has_upgrade_controller": any(each["metadata"]["name"] == "system-upgrade-controller" for each in deployments),
    }

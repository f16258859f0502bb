"""Records what the running k0s was started with, so that it restarts only for a change that it must read."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace

from kairos_core import EngineError, NodePlan
from kairos_engine_k0s.launch import CONTROLLER, WORKER_CONFIG, Launch, parsed_yaml
from kairos_engine_k0s.settings import ControllerSettings
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import leaves_of

_FOR_WORKERS = ("spec.workerProfiles", "spec.featureGates", "spec.network.nodeLocalLoadBalancing.")


def controller_facts(launch: Launch, plan: NodePlan) -> File:
    """Return the file that describes a controller to a later process."""
    has_own_sqlite = launch.spec.has_sqlite and plan.datastore is None
    facts = {
        "node_name": launch.node_name,
        "has_etcd": launch.spec.has_etcd,
        "has_external_database": not launch.spec.has_etcd and not has_own_sqlite,
        "is_alone": not launch.is_joinable or has_own_sqlite,
        "arguments": launch.arguments,
    }
    return File(CONTROLLER, json.dumps(facts))


def as_running(disk: Disk, launch: Launch) -> Launch:
    """Keep the running controller's order of flags and keys if only that differs, as when it inherits its own value."""
    with suppress(EngineError, ValueError):  # a preview may run without root
        running = json.loads(disk.read(CONTROLLER) or "{}").get("arguments", [])
        if sorted(running, key=_name) == sorted(launch.arguments, key=_name):
            launch = replace(launch, arguments=tuple(running))
        file = launch.configuration
        if file and (text := disk.read(file.path)) and parsed_yaml(text) == parsed_yaml(file.content):
            launch = replace(launch, configuration=replace(file, content=text))
    return launch


def worker_config(controller: ControllerSettings) -> File:
    """Return the file with the keys of `k0s.config` that a worker fetches from the cluster, but only when it starts."""
    leaves = {".".join(path): value for path, value in leaves_of(controller.config).items()}
    found = {name: value for name, value in leaves.items() if name.startswith(_FOR_WORKERS)}
    return File(WORKER_CONFIG, json.dumps(found, sort_keys=True))


def has_new_worker_config(disk: Disk, file: File) -> bool:
    """Return True if this is the file of `worker_config`, and the worker was started with another one."""
    return file.path == WORKER_CONFIG and disk.read(file.path) not in (None, file.content)


def _name(argument: str) -> str:
    return argument.partition("=")[0]

"""Publishes this machine's inventory in the ledger, and reads those of the others.

An inventory has only values that rarely change, so an idle cluster sends nothing for it.
"""

from __future__ import annotations

import asyncio
import os
import platform
import random
import re
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from kairos_app.install.bundled_plugins import describe_plugins
from kairos_app.install.upgrades import describe_installation
from kairos_core import EngineState, Finding, JobHost, KairosError, PeerId, __version__
from kairos_core.cluster.machine_names import safe_name
from kairos_core.version import version_numbers
from kairos_fleet.inventory.certificate_expiry import read_expiry
from kairos_fleet.inventory.reboot_required import watch_reboot_required
from kairos_fleet.inventory.versions import Machine, examine_age, examine_skew, summarize, summarize_reboots
from kairos_fleet.settings import STOPS_PODS
from kairos_sdk.system.processes import seconds_since_boot
from kairos_sdk.text import clean

TOPIC = "fleet-inventory"
"""The topic of each machine's versions, plugins and resources."""

SPREAD = 0.5
"""Seconds by which each member beyond SMALL_NETWORK may delay the publication of an inventory.

Machines that start together then finish joining first.
"""

SMALL_NETWORK = 5
"""Members up to which an inventory is published without that delay."""

LONGEST_START = 30.0
"""Seconds after which a machine publishes its inventory although Kubernetes is not ready on it."""

FIRST_RETRY = 10.0
"""Seconds until a version that could not be read, as on a stalled machine, is read again. Each failure doubles it."""

MAX_PLUGINS = 200
"""Names that are read from each of a peer's lists of plugins."""

MAX_RELEASES = 16
"""Releases whose version of etcd is read from a peer's inventory."""

MAX_SEEDS = 16
"""Addresses of a machine's `p2p.peers` that are published, for the plan of a removal."""


class Inventory:
    """The versions and resources (inventory) of the cluster's machines. Only agents with this plugin report any."""

    def __init__(self, host: JobHost, *, holds_backups: bool, accepts: tuple[str, ...] = ()) -> None:
        self.is_upgrading: Callable[[], bool] = lambda: False
        self._accepts = accepts
        self._added: dict[str, Any] = {}
        self._host = host
        self._holds_backups = holds_backups
        self._entries: Mapping[PeerId, Mapping[str, Any]] = {}
        self._machines: dict[PeerId, Machine] = {}
        self._boot_time = round(time.time() - seconds_since_boot())

    async def run(self) -> None:
        """Publish the inventory, and again whenever Kubernetes becomes ready, since it may have been upgraded."""
        if self._host.engine is None:  # such as a bridge
            return
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch_reboot_required(self.add))
            tasks.create_task(self._follow_kubernetes())
            tasks.create_task(self._follow_etcd())

    async def _follow_kubernetes(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(LONGEST_START):  # a machine that has failed may need a rollout
                await self._host.wait_until(lambda: self._host.engine_state in (EngineState.READY, EngineState.FAILED))
        retry = FIRST_RETRY
        while True:
            spread = SPREAD * max(0, len(self._host.members()) - SMALL_NETWORK)
            await asyncio.sleep(random.uniform(0, spread))  # noqa: S311 - not a secret
            is_ready = self._is_ready()
            version = await self._read_version() if is_ready else ""
            self._publish(version)
            if is_ready:
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if version_numbers(version) else retry):
                        await self._host.wait_until(lambda: not self._is_ready())
            retry = 2 * retry if is_ready and self._is_ready() else FIRST_RETRY
            await self._host.wait_until(self._is_ready)

    async def _follow_etcd(self) -> None:
        """Read the version of etcd's data whenever Kubernetes changes its state, and then ever less often.

        It rises some seconds after the last member has been upgraded, even if Kubernetes never becomes ready.
        """
        pause = FIRST_RETRY
        while True:
            state = self._host.engine_state
            with suppress(KairosError):
                await self.observe_etcd()
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._host.wait_until(lambda: self._host.engine_state is not state)  # noqa: B023 - at once
            pause = 2 * pause if self._host.engine_state is state else FIRST_RETRY

    async def observe_etcd(self) -> Mapping[str, str]:
        """Publish and return `Upgrader.observed_etcd_versions`, from which an undo is planned. Raises KairosError."""
        upgrader = self._host.engine.upgrader() if self._host.engine else None
        observed = dict(await upgrader.observed_etcd_versions()) if upgrader else {}
        if observed or "etcd" in self._added:
            self.add("etcd", observed)
        return observed

    async def refresh(self) -> None:
        """Publish the inventory after a change of version. `run` misses a restart between two of its checks."""
        with suppress(KairosError):
            await self.observe_etcd()
        self._publish(await self._read_version())

    def add(self, name: str, value: Any) -> None:
        """Add a field to the inventory that this machine publishes."""
        self._added[name] = value
        entry = self._host.cluster_entries(TOPIC).get(self._host.me.peer)
        if entry is not None and entry.get(name) != value:
            self._host.publish(TOPIC, {**entry, name: value})

    def machines(self) -> Mapping[PeerId, Machine]:
        """Return the members of this cluster that have published an inventory."""
        entries = self._host.cluster_entries(TOPIC)
        if entries != self._entries:
            cluster = self._host.me.cluster
            self._entries = entries
            self._machines = {
                peer: _read(peer, each) for peer, each in entries.items() if each.get("cluster") == cluster
            }
        return {peer: each for peer, each in self._machines.items() if self._host.is_member(peer)}

    def facts(self) -> Mapping[str, str]:
        """Return the `kairos status` lines for the cluster's versions, and for the machines that need a reboot."""
        machines = self.machines().values()
        lines = {"versions": summarize(machines), "reboot": summarize_reboots(machines)} if machines else {}
        return {label: line for label, line in lines.items() if line}

    def examine(self) -> Sequence[Finding]:
        """Return a finding for an unsupported version, and for each version skew unless a rollout is removing it."""
        cluster = self._host.cluster
        if cluster is None:
            return ()
        machines = self.machines()
        skew = () if self.is_upgrading() else examine_skew(machines, cluster.masters)
        return *examine_age(machines, cluster.masters), *skew

    def _is_ready(self) -> bool:
        return self._host.engine_state is EngineState.READY

    async def _read_version(self) -> str:
        """Return the installed version of Kubernetes, or ""."""
        if (engine := self._host.engine) is None:
            return ""
        upgrader = engine.upgrader()
        with suppress(KairosError):
            installed = await upgrader.installed() if upgrader else None
            return installed if installed and version_numbers(installed) else await engine.installed() or ""
        return ""

    def _publish(self, version: str) -> None:
        host = self._host
        me = self._host.me
        upgrader = host.engine.upgrader() if host.engine else None
        expected = ""
        with suppress(KairosError):
            expected = upgrader.expected_version() if upgrader and version else ""
        version = version or host.cluster_entries(TOPIC).get(me.peer, {}).get("kubernetes", "")
        problem = ""
        with suppress(KairosError):
            problem = upgrader.minor_upgrade_problem(version) if upgrader else ""
        entry = {
            "name": me.name,
            "cluster": me.cluster,
            "agent": __version__,
            "kubernetes": version,
            "expected_kubernetes": expected,
            "engine": upgrader.engine if upgrader else "",
            "minor_upgrade_problem": problem,
            "holds_backups": self._holds_backups,
            "accepts": [*self._accepts, *([STOPS_PODS] if host.engine and host.engine.running_pods() else ())],
            **({"seeds": list(host.seeds[:MAX_SEEDS])} if host.seeds else {}),
            "os": _system_name(),
            **dict(zip(("install", "build"), describe_installation(), strict=True)),
            **describe_plugins(),
            "kernel": platform.release(),
            "arch": platform.machine(),
            "cpus": os.cpu_count(),
            "memory": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
            "disk": shutil.disk_usage(host.state_directory).total,
            "boot_time": self._boot_time,
        }
        if upgrader and upgrader.is_from_os_image():
            entry["from_os_image"] = True
        with suppress(KairosError, OSError):
            entry["has_etcd"] = upgrader is not None and upgrader.has_etcd()
            entry["has_copied_images"] = upgrader is not None and upgrader.has_copied_images()
            if upgrader and (scope := upgrader.mirror_scope()):
                entry["mirror"] = str(scope)
        host.publish(TOPIC, entry | self._added)


def _read(peer: PeerId, entry: Mapping[str, Any]) -> Machine:
    agent = clean(entry.get("agent"), 40) or "unknown"
    kubernetes = clean(entry.get("kubernetes"), 40)
    accepts = tuple(map(clean, found[:32])) if isinstance(found := entry.get("accepts"), list) else ()
    texts = {key: clean(entry.get(key), 300) for key in ("arch", "install", "build", "engine", "minor_upgrade_problem")}
    name = safe_name(entry.get("name"), peer)
    holds = entry.get("holds_backups") is True
    expiry = read_expiry(entry.get("certificates"))
    details = _details(entry)
    needs_reboot = entry.get("needs_reboot") is True
    seeds = entry.get("seeds")
    return Machine(
        name,
        agent,
        kubernetes,
        holds,
        accepts,
        certificates=expiry,
        expected_kubernetes=clean(entry.get("expected_kubernetes"), 40),
        is_from_os_image=entry.get("from_os_image") is True,
        has_copied_images=copied if isinstance(copied := entry.get("has_copied_images"), bool) else None,
        has_etcd=etcd if isinstance(etcd := entry.get("has_etcd"), bool) else None,
        mirror=clean(entry.get("mirror"), 16),
        needs_reboot=needs_reboot,
        plugins=_plugin_names(entry.get("plugins")),
        omitted_plugins=_plugin_names(entry.get("omitted_plugins")),
        plugin_versions=_plugin_versions(entry.get("plugin_versions")),
        seeds=tuple(clean(each, 260) for each in seeds[:MAX_SEEDS]) if isinstance(seeds, list) else (),
        etcd=_etcd_versions(entry.get("etcd")),
        details=details,
        **texts,
    )


def _plugin_names(value: object) -> tuple[str, ...]:
    names = value[:MAX_PLUGINS] if isinstance(value, list) else []
    return tuple(name for name in names if isinstance(name, str) and re.fullmatch(r"[a-z0-9][a-z0-9-]{0,99}", name))


def _plugin_versions(value: object) -> dict[str, str]:
    versions = value if isinstance(value, dict) else {}
    return {name: clean(versions[name], 40) for name in _plugin_names(list(versions))}


def _etcd_versions(value: object) -> dict[str, str]:
    pairs = list(value.items())[:MAX_RELEASES] if isinstance(value, dict) else []
    texts = ((clean(release, 40), clean(version, 20)) for release, version in pairs)
    return {release: version for release, version in texts if version_numbers(release) and version_numbers(version)}


def _details(entry: Mapping[str, Any]) -> dict[str, str | int]:
    """Return the valid values of a peer's inventory that the status and the dashboard show."""
    texts = {key: clean(entry.get(key)) for key in ("kubernetes", "engine", "os", "kernel", "arch")}
    numbers: dict[str, Any] = {key: entry.get(key) for key in ("cpus", "memory", "disk", "boot_time")}
    valid = {key: value for key, value in numbers.items() if type(value) is int and 0 < value < 1 << 53}
    return {**{key: text for key, text in texts.items() if text}, **valid}


def _system_name() -> str:
    try:
        return platform.freedesktop_os_release()["PRETTY_NAME"][:80]
    except OSError, ValueError:
        return platform.system()

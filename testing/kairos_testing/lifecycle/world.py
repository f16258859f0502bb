"""One run's lab, laptop, machines and model, and the ways to observe them."""

from __future__ import annotations

import asyncio
import json
import math
import re
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_testing.agents import Network
from kairos_testing.lab import Lab, LabError, Process
from kairos_testing.lifecycle.adapter import EngineAdapter
from kairos_testing.lifecycle.bucket import Bucket
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.inbox import Notifications
from kairos_testing.lifecycle.key_files import authority_keys, files_with
from kairos_testing.lifecycle.kubernetes_api import (
    DEPLOYED_PREFIX,
    OBJECT_PREFIX,
    OBJECTS,
    ApiUnavailable,
    KubernetesApi,
)
from kairos_testing.lifecycle.model import Contents, Definition, Model, Violation, data_file
from kairos_testing.lifecycle.observation import (
    INSIDE,
    OUTSIDE,
    ApiView,
    MachineView,
    Node,
    Observation,
    OutsideCopyView,
    Row,
    Stores,
    VolumeView,
    complaints_of,
    members_of,
    nodes_by_machine,
)
from kairos_testing.lifecycle.on_demand_laptop import OnDemandLaptop
from kairos_testing.lifecycle.terminal import Terminal

POLL = 1.0
"""Seconds between two looks at a fast cluster. A lower value ends steps sooner, and costs CPU time."""

LOST_AFTER = 20.0
"""The default of `p2p.failover.after`."""

Disturbance = Callable[["World", Process | None, list[Host]], Awaitable[None]]
"""A fault. It gets the running command, if any, and the workers that the step does not need."""

_INCOMPLETE = re.compile("outside copy incomplete|no outside copy yet")
_COLLEAGUES = "/api/v1/serviceaccounts?labelSelector=kairos.io/user"


class World:
    """All that a step can use. `random` is seeded again for each step, so that other steps can be dropped."""

    def __init__(self, lab: Lab, laptop: Host, engine: EngineAdapter, report: Callable[[str], None]) -> None:
        self.lab = lab
        self.began = time.time()
        self.laptop = laptop
        self.engine = engine
        self.network = Network.new(1, operator=True)
        self._first_token = self.network.token
        self.terminal = Terminal(laptop, engine.longest_wait, report)
        self.api = KubernetesApi(laptop, self.terminal)
        self.model = Model(
            contents=Contents(definition=Definition(version=engine.first_version)), has_shared_settings=False
        )
        self.random = Random(0)
        self.hosts: dict[str, Host] = {}  # the machines that should be members
        self.every_host = [laptop]
        self.guests: list[Host] = []  # the machines of past drills
        self.spare_laptop: OnDemandLaptop | None = None  # see `new_bridge`
        self.neighbours: list[Host] = []  # the machines of an idle cluster with the first token
        self.host_prefix = "node"
        self.absent: dict[str, int] = {}  # the steps for which a machine stays off
        self.lost: list[Host] = []  # those that have lost their disk during this step
        self.fault: Disturbance | None = None  # for the main command of this step
        self.notifications = Notifications()
        self.bucket: Bucket | None = None
        self.share: Path | None = None  # the directory for the outside copy, in place of a bucket
        self.restic = ""  # its path, if the run has steps for volumes
        self.settings: dict[str, Any] = {}  # of the section p2p, in every file
        self.master_settings: dict[str, Any] = {}  # the same, only in the file of a cluster's first master
        self.first_masters = 1  # the number that the first machines elect
        self.numbers = count(1)
        self.preparations: list[Callable[[Host], Awaitable[None]]] = []  # for each blank machine, before its install
        self.zeroed_files: list[str] = []  # the names of the state files that power cuts have filled with NUL bytes
        self.set_to_worker: set[str] = set()  # the machines that `kairos role set` has made workers
        self.adoption: Callable[[], Awaitable[None]] | None = None  # brings the first machines, in place of installs
        self.slowdown = 1.0

    def slow_down(self, factor: float) -> None:
        """Expect steps to take `factor` times as long: wait that much longer, and spread faults as widely."""
        self.slowdown *= factor
        self.terminal.timeout = self.longest_wait

    @property
    def patience(self) -> float:
        """Seconds for which an unsettled cluster may show no progress."""
        return self.engine.patience * self.slowdown

    @property
    def longest_wait(self) -> float:
        """Seconds for a command to end, or for the cluster to settle."""
        return self.engine.longest_wait * self.slowdown

    @property
    def pause(self) -> float:
        """Seconds between two looks at the cluster."""
        return POLL * math.sqrt(self.slowdown)

    def cloud_config(self, **settings: Any) -> str:
        """Return a file for this cluster, as `Network.cloud_config` does."""
        return self.network.cloud_config(**(self.settings | settings))

    @contextmanager
    def without_fault(self) -> Iterator[None]:
        """Keep the step's fault for a later command."""
        fault = self.fault
        self.fault = None
        try:
            yield
        finally:
            self.fault = fault

    def number(self) -> int:
        """Return a number that this run has not used yet."""
        return next(self.numbers)

    def new_path(self, name: str) -> Path:
        """Return an unused path that all machines can read, and that outlives their disks."""
        return self.lab.directory / f"{self.number()}-{name}"

    def release(self, version: str) -> str:
        """Return the directory for an upgrade to this version."""
        for host in self.hosts.values():
            host.offered.add(version)
        return str(self.engine.release(version, self.lab.directory / version))

    def can_return_to(self, version: str) -> bool:
        """Return True if every machine can get this version of Kubernetes without a download."""
        is_everywhere = all(host.still_has(version) for host in self.hosts.values())
        return is_everywhere or version in (self.model.definition.version, *self.model.sent)

    @property
    def live(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.is_on]

    @property
    def working_laptop(self) -> Host:
        """The laptop that a fault strikes: that of the running command, or else `laptop`."""
        return self.terminal.laptops.in_use

    @property
    def laptops(self) -> list[Host]:
        """The laptops that are in the network now."""
        return list(dict.fromkeys((self.laptop, self.working_laptop)))

    @property
    def shares_token(self) -> bool:
        """True if a neighbour has a copy of the ledger. A rebuild ends that."""
        return bool(self.neighbours) and self.network.token == self._first_token

    def machine_of(self, node: str) -> str:
        """Return the name of the machine that a Node should belong to."""
        return self.model.kept_nodes.get(node, node)

    async def node_of(self, host: Host) -> str:
        """Return the name of a machine's Node. Raises Violation if the API server does not answer."""
        kept = {node for node, name in self.model.kept_nodes.items() if name == host.name}
        if not kept:
            return host.name

        async def listed() -> set[str]:
            with suppress(ApiUnavailable):
                return {each["metadata"]["name"] for each in (await self.api.ask("GET", "/api/v1/nodes"))["items"]}
            return set()

        return min(kept & await self.until("the API lists the Nodes", listed), default=host.name)

    def pod_of(self, host: Host) -> str:
        """Return the name of the pod that a machine must keep. It changes with each long outage, and each new disk."""
        # In a real lab, a busy host may need any time to boot a machine.
        shortest = LOST_AFTER if self.lab.is_virtual else 0.0
        lengths = (*host.outages.lengths(), *host.kubelet_outages.lengths())
        losses = sum(seconds >= shortest for seconds in lengths) + len(host.lost_disks)
        return f"stateless-{host.name}-{losses}"

    def _wrongly_evicted(self) -> frozenset[str]:
        deleted: set[str] = set()
        for host in self.live:
            with suppress(LabError, OSError):  # it is rebooting
                deleted.update(self.engine.replaced_pods(host.machine))
        return frozenset(host.name for host in self.hosts.values() if self.pod_of(host) in deleted)

    async def members(self) -> list[Row]:
        return members_of(await self.laptop.get("status"))

    async def masters(self) -> list[Host]:
        """Return the machines that the status shows as masters."""
        rows = [each for each in await self.members() if each["state"] != "removed"]
        names = {each["name"] for each in rows if (each["role"] or "").startswith("master")}
        return [host for host in self.hosts.values() if host.name in names]

    async def workers(self) -> list[Host]:
        """Return the workers that are on."""
        masters = await self.masters()
        return [host for host in self.live if host not in masters]

    async def has_ready_master(self) -> bool:
        """Return True if the API answers, and the status shows a ready master."""
        try:  # first, because the status misses a short outage
            await self.api.ask("GET", "/api/v1/namespaces/kube-system")
        except ApiUnavailable:
            return False
        ready = {each["name"] for each in await self.members() if each["state"] == "ready"}
        return any(host.is_on and host.name in ready for host in await self.masters())

    async def rollout(self, kind: str) -> Row | None:
        """Return the last rollout of a kind, as `kairos rollout status --json` does."""
        answer = await self.until("the bridge answers", lambda: self.laptop.get("rollouts"))
        return next((each for each in answer["rollouts"] if each["kind"] == kind), None)

    async def until[T](self, what: str, look: Callable[[], Awaitable[T | None]]) -> T:
        """Return the first true result of `look`. Raises Violation when the `patience` has run out."""
        deadline = time.monotonic() + self.patience
        while not (result := await look()):
            if time.monotonic() > deadline:
                raise Violation(f"waited {self.patience:.0f} s in vain until {what}")
            await asyncio.sleep(self.pause)
        return result

    async def refuse(self, *words: str, on: Host | None = None) -> None:
        """Run a command that must fail, and change nothing. Raises Violation."""
        before = await self.fingerprint()
        if isinstance(before["Kubernetes"], str):  # it is still recovering from a fault, so its state is unknown
            del before["Kubernetes"]
        outcome = await self.terminal.attempt(*words, on=on)
        if not outcome.code:
            raise Violation(f"`{outcome.line}` should have been refused")
        await self.require_unchanged(before, outcome.line)

    async def require_unchanged(self, before: dict[str, object], command: str) -> None:
        """Raise Violation unless the cluster still has this fingerprint."""
        await asyncio.sleep(POLL)
        after = await self.fingerprint()
        if changed := [f"{key} from {before[key]} to {after[key]}" for key in before if before[key] != after[key]]:
            raise Violation(f"`{command}` was refused, but changed {'; '.join(changed)}")

    async def fingerprint(self) -> dict[str, object]:
        """Return all that a refused command must leave as it is."""
        seen = await self.observe()
        api = seen.api
        if isinstance(api, ApiView):  # the Node of a machine that is off stops being Ready by itself
            api = replace(api, nodes={name: Node(is_cordoned=each.is_cordoned) for name, each in api.nodes.items()})
        return {
            "the machines": seen.machines,
            "Kubernetes": api,
            "the members": sorted((each["peer"], each["role"]) for each in seen.members if each["alive"]),
            "the images": {name: each["digest"] for name, each in seen.images.items()},
            "the rollouts": [(each["id"], each["attempt"], each["status"]) for each in seen.rollouts],
        }

    async def observe(self) -> Observation:
        status = await self.laptop.get("status")
        rollouts = await self.laptop.get("rollouts") or {"rollouts": [], "machines": [], "away": []}
        members = members_of(status)
        # Requests cost the machines CPU time, and are wasted while one of them is still on its way.
        is_served = any(each["state"] == "ready" for each in members)
        is_settled = is_served and all(each["state"] != "starting" for each in members)
        machines = {name: self._view(host) for name, host in self.hosts.items()}
        holders = await self.laptop.get("key-holders") if is_settled else None
        images = await self.laptop.get("images") or []
        return Observation(
            machines=self._with_key_files(machines) if is_settled else machines,
            key_holders=[each["name"] for each in holders["machines"]] if holders else None,
            api=await self._read_api() if is_settled else "the machines are not ready",
            volumes=await self.volumes() if is_settled else {},
            images={each["name"]: each for each in images if each["state"] == "current"},
            wrongly_evicted=self._wrongly_evicted(),
            changed_foreign_files={host.name: host.changed_foreign_files() for host in self.every_host},
            outside_copy=await self._outside_copy(status) if is_settled else None,
            backups=self._backups() if is_settled else {},
            plans=self.terminal.outputs[self.model.checked_outputs :],
            members=members,
            complaints=complaints_of(status),
            findings=status["findings"] if status else (),
            unix_now=time.time(),
            rollouts=rollouts["rollouts"],
            rollout_machines=[*(each["name"] for each in rollouts["machines"]), *rollouts["away"]],
        )

    async def volumes(self) -> dict[str, VolumeView]:
        """Return the user's volumes by claim, as Kubernetes and the disks have them. It is empty if the API fails."""
        found = {}
        with suppress(ApiUnavailable):
            for claim in self.model.contents.claims:
                volume = await self.api.ask("GET", f"/api/v1/persistentvolumes/{claim.partition('/')[2]}")
                nodes = nodes_of(volume)
                if not nodes:  # a move or restore has withdrawn it
                    continue
                [node] = nodes
                node = self.machine_of(node)
                host = self.hosts.get(node)
                data = None
                with suppress(OSError, ValueError):
                    data = int(host.machine.path(str(data_file(claim))).read_text()) if host and host.is_on else None
                backups = {name: each.backups_of(claim) for name, each in self.hosts.items()}
                created = datetime.fromisoformat(volume["metadata"]["creationTimestamp"]).timestamp()
                found[claim] = VolumeView(node=node, data=data, backups=backups, created=created)
        return found

    def _backups(self) -> dict[str, Stores]:
        disks = {}
        for host in self.live:
            accidents = host.rollbacks + len(host.full_disks.spans()) + len(self.zeroed_files)
            with suppress(LabError, OSError):  # it is rebooting
                disks[f"{host.disk} {accidents}"] = host.all_backups()
        mirror = self.model.definition.mirror
        return {INSIDE: disks, OUTSIDE: self.bucket.stores(mirror, self.model.uid) if self.bucket and mirror else {}}

    async def _outside_copy(self, status: Row) -> OutsideCopyView | None:
        bucket = self.bucket
        if bucket is None:
            return None
        listing = await self.laptop.get("backups") or {"backups": [], "offsite": {"summary": "", "machines": {}}}
        reports = listing["offsite"]["machines"].values()
        notes = [each[key] for each in reports for key in ("error", "damaged") if each[key]]
        bucket.update()
        view = OutsideCopyView(
            newest_backup=next((each["id"] for each in listing["backups"] if each["copies"]), ""),
            destroyed=[
                name for name in self.zeroed_files if not any(each["id"] in name for each in listing["backups"])
            ],
            damage=bucket.damage,
            intrusions=bucket.intrusions,
            key_files={host.name: files_with(bucket.secret_keys, host.machine) for host in self.live},
            summary=listing["offsite"]["summary"],
            notes=[*notes, *_INCOMPLETE.findall(json.dumps(status))],
        )
        if (mirror := self.model.definition.mirror) is None:
            return view
        with_any_key = (host for host in self.live if view.key_files[host.name])
        holders = (host.name for host in with_any_key if files_with({mirror.secret_key.encode()}, host.machine))
        return replace(
            view,
            backups=bucket.backups(mirror, self.model.uid),
            volume_backups=bucket.volume_backups(mirror, self.model.uid),
            current_key_holders=frozenset(holders),
        )

    def _with_key_files(self, machines: dict[str, MachineView]) -> dict[str, MachineView]:
        running = {name: each.process.is_master for name, each in machines.items() if each.process}
        keys = {key for name in filter(running.get, running) for key in authority_keys(self.hosts[name].machine)}
        workers = (name for name, is_master in running.items() if not is_master)
        found = {name: files_with(keys, self.hosts[name].machine) for name in workers}
        return {name: replace(each, key_files=found.get(name, ())) for name, each in machines.items()}

    def _view(self, host: Host) -> MachineView:
        if not host.is_on:
            return MachineView(disk=host.disk, is_on=False)
        starts = self.engine.starts(host.machine)
        process = None
        with suppress(OSError):  # a process has exited meanwhile
            process = self.engine.running(host.machine)
        first = [
            starts[at]
            for at in range(host.checked_starts, len(starts))
            if at == 0 or (starts[at].is_master and not starts[at - 1].is_master)
        ]
        return MachineView(disk=host.disk, process=process, build=host.running_build(), first_starts=first)

    async def _read_api(self) -> ApiView | str:
        try:
            system = await self.api.ask("GET", "/api/v1/namespaces/kube-system")
            nodes, objects, accounts = [
                (await self.api.ask("GET", path))["items"] for path in ("/api/v1/nodes", OBJECTS, _COLLEAGUES)
            ]
        except ApiUnavailable as error:
            return str(error)
        names = [each["metadata"]["name"] for each in objects]
        return ApiView(
            uid=system["metadata"]["uid"],
            nodes=nodes_by_machine(nodes, self.model.kept_nodes),
            objects=frozenset(name for name in names if name.startswith(OBJECT_PREFIX)),
            deployed=frozenset(name for name in names if name.startswith(DEPLOYED_PREFIX)),
            colleagues=frozenset(each["metadata"]["labels"]["kairos.io/user"] for each in accounts),
        )

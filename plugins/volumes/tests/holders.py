"""Real holders on one event loop, with streams in memory, a clock for each, and a master that a test controls."""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from types import SimpleNamespace

from kairos_volumes import orders, steps
from kairos_volumes.holding import copying, expiry, holder, owners, repair, room, shortages
from kairos_volumes.parts import Parts
from kairos_volumes.record import format_files
from kairos_volumes.settings import VolumeSettings
from kairos_volumes.topics import VOLUMES

from kairos_core import ClusterInfo, KairosError, Member, TransportError
from kairos_core.interfaces.supervision import Supervisor
from kairos_core.model import Role
from kairos_sdk.blobs import store
from kairos_sdk.blobs.store import Blob
from kairos_sdk.host import files
from kairos_sdk.peers.messages import answer
from kairos_testing.jobs import FakeJobHost
from plugins.volumes.tests.records import identity, signed_record
from plugins.volumes.tests.test_restic_program import Pipe

START = 3000 * 7 * 86400
CURRENT = ContextVar("the machine whose clock is read")


class Machine(FakeJobHost):
    """Its parts do no work by themselves; see `Site.settle`."""

    operator = identity(0).peer_id

    def __init__(self, site, number, role, settings):
        super().__init__(site.directory / str(number))
        self.site = site
        self.number = number
        self.identity = identity(number)
        self.peer = self.identity.peer_id
        self.me = Member(self.peer, f"node-{number}", "kairos", role=role)
        self.topics = site.topics
        self.settings = VolumeSettings(speed_mb=0, **settings)
        self.skew = 0
        self.restart()

    def restart(self):
        self.parts = Parts(
            Supervisor("volumes", self, SimpleNamespace(create_task=lambda work: work.close())), self.settings
        )
        self.parts.supply = SimpleNamespace(copy_from=lambda peer: asyncio.sleep(0))
        self.parts.master = self.site
        self.spool = self.parts.open_store(self.state_directory / "spool").store
        self.holder = self.parts.holder

    @property
    def cluster(self):
        return ClusterInfo(id="one", generation=0, masters=frozenset({self.site.master.peer}))

    def members(self):
        return [machine.me for machine in self.site.machines.values()]

    def has_join_token(self, peer):
        return peer in self.site.machines and self.site.machines[peer].me.role is Role.WORKER

    def signed_values(self, prefix):
        return {key.removeprefix(prefix): value for key, value in self.site.orders.items() if key.startswith(prefix)}

    async def open_stream(self, peer, service):
        if not self.is_alive(peer):
            raise TransportError("no answer")
        there = asyncio.Queue()
        back = asyncio.Queue()
        task = asyncio.create_task(self.site.machines[peer].serve(Pipe(self.peer, there, back)))
        self.site.tasks.add(task)
        task.add_done_callback(self.site.tasks.discard)
        return Pipe(peer, back, there)

    async def serve(self, stream):
        CURRENT.set(self)
        try:
            await answer(stream, lambda request: self.handle(stream, request))
        except KairosError:
            await stream.close()

    async def handle(self, stream, request):
        self.site.requests.append((self.number, request["request"]))
        return await self.parts.handle(stream.peer, request, stream)

    def set_online(self, is_online):
        self.me = replace(self.me, alive=is_online)

    def put(self, content):
        blob = Blob(hashlib.sha256(content).hexdigest(), len(content))
        self.spool.directory.mkdir(parents=True, exist_ok=True)
        self.spool.path(blob).write_bytes(content)
        return blob

    def file(self, content):
        return self.state_directory / "volumes/holder/files" / hashlib.sha256(content).hexdigest()

    def held(self, claim="default/db"):
        """Return the digests of the backups whose records and files are on the disk, the oldest first."""
        histories = self.holder._shelf.of_claim(claim).values()
        return [entry.digest for history in histories for entry in history if not entry.is_damaged]

    def findings(self):
        return shortages.shortages(self, ())

    async def take(self, target, content, name="db"):
        blob = self.put(content)
        request = {"request": "take", "file": [blob.digest, blob.size], "uid": f"uid-{name}"}
        await self.parts.ask(target.peer, request)

    async def back_up(self, targets, *contents, name="db", **fields):
        """Send a backup to some holders, and return its digest."""
        self.site.serial += 1
        blobs = [self.put(content) for content in contents or (b"%d" % self.site.serial,)]
        listed = self.put(format_files({f"data/{blob.digest}": blob for blob in blobs}))
        fields = {"time": max(0, int(self.site.now + self.skew)), "frozen_ms": self.site.serial, **fields}
        record = signed_record(self.number, claim=f"default/{name}", uid=f"uid-{name}", files=listed, **fields)
        request = {"request": "hold", "record": record.to_json(), "sources": [str(each.peer) for each in targets]}
        try:
            for target in targets:
                CURRENT.set(self)
                assert await self.parts.ask(target.peer, request) == {"missing": 0}
        finally:
            for blob in (listed, *blobs):
                self.spool.remove(blob)
        if volume := self.site.volumes.get(record.claim):
            volume["report"] = {"time": 1, "holders": " ".join(each.peer.short for each in targets)}
            self.site.announce()
        return record.digest


class Site:
    """The machines of a cluster. `now` is the true time, and also each machine's monotonic clock."""

    def __init__(self, directory):
        self.directory = directory
        self.now = START
        self.serial = 0
        self.uid = "one"
        self.machines = {}
        self.volumes = {}
        self.orders = {}
        self.topics = {}
        self.tasks = set()
        self.requests = []
        self._numbers = iter(range(1, 256))
        self.master = self.add(Role.MASTER, hold=False)

    def add(self, role=Role.WORKER, **settings):
        machine = Machine(self, next(self._numbers), role, settings)
        self.machines[machine.peer] = machine
        if role is Role.MASTER:  # no test needs to think of it as a holder
            machine.me = replace(machine.me, role=None)
        return machine

    def remove(self, machine):
        del self.machines[machine.peer]

    def assign(self, machine, name="db"):
        """Create a claim on a machine, or move it there."""
        earlier = self.volumes.get(f"default/{name}", {}).get("machines", "").split(",")
        machines = ",".join(list(dict.fromkeys(filter(None, (str(machine.peer), *earlier))))[:4])
        self.volumes[f"default/{name}"] = {"claim": f"default/{name}", "uid": f"uid-{name}", "machines": machines}
        self.announce()

    def delete(self, name="db"):
        del self.volumes[f"default/{name}"]
        self.announce()

    def announce(self):
        self.serial += 1
        short = [each["machines"].partition(",")[0][-8:] for each in self.volumes.values()]
        self.topics[VOLUMES] = {self.master.peer: {"version": self.serial, "owners": short}}

    def forget(self, before, name="db"):
        self.orders[orders.key("kairos", "forget", f"default/{name}")] = before

    async def on_volumes(self, caller, request):
        volumes = [each for each in self.volumes.values() if request.get("claim") in (None, each["claim"])]
        if "claims" in request:
            volumes = [each for each in volumes if each["claim"] in request["claims"]]
            return {"volumes": volumes, "is_enabled": True, "is_selection": True}
        return {"volumes": volumes, "is_enabled": True, "cluster_uid": self.uid}

    async def settle(self, seconds=0):
        """Let some time pass, and then let each online holder do its regular work."""
        self.now += seconds
        for machine in list(self.machines.values()):
            if machine.me.alive:
                CURRENT.set(machine)
                await machine.holder.expire()
                machine.holder.repair.observe_machines()
                await machine.holder.repair.check()

    async def hand_over(self, machine, *, is_trial=False):
        """Return the final answer that `kairos node remove` would get."""
        CURRENT.set(self.master)
        while True:
            reply = await self.master.parts.handover.ask(machine.peer, "id", is_trial=is_trial)
            if reply["state"] != "working":
                return reply

    def holders_of(self, digest, claim="default/db"):
        return [machine for machine in self.machines.values() if digest in machine.held(claim)]


@asynccontextmanager
async def open_site(directory, monkeypatch):
    """Provide a site whose disks need no reserve, and are not synchronized."""
    site = Site(directory)
    clock = SimpleNamespace(time=lambda: site.now + CURRENT.get(site.master).skew, monotonic=lambda: site.now)
    for module in (copying, expiry, holder, owners, repair, room):
        monkeypatch.setattr(module, "time", clock)
    monkeypatch.setattr(copying, "POLL_TIME", None)
    monkeypatch.setattr(steps, "POLL_TIME", None)
    monkeypatch.setattr(room, "KEEP_FREE", 0)
    monkeypatch.setattr(store, "_reserve", lambda *_: 0)
    monkeypatch.setattr(files, "sync_to_disk", lambda path: None)
    monkeypatch.setattr("kairos_core.system.files.sync_to_disk", lambda path: None)
    try:
        yield site
    finally:
        for task in site.tasks:
            task.cancel()
        await asyncio.gather(*site.tasks, return_exceptions=True)

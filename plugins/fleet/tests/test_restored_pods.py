"""No pod runs twice after a restore, and the pods that its backup has keep running."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from types import SimpleNamespace

import pytest
from kairos_fleet.restore_requests import Progress
from kairos_fleet.settings import RESTORES_IN_PLACE
from kairos_fleet.staging import data_directory
from kairos_fleet.workloads import pods
from kairos_fleet.workloads.restored import RestoredWorkloads, write_stored

from kairos_core import ClusterInfo, EngineError, Member, PeerId, Role
from kairos_core.interfaces.running_pods import RunningPods
from kairos_sdk.datastore.stored_workloads import StoredWorkloads
from kairos_sdk.errors import OperationError

FIRST, SECOND, WORKER, FORMER = PEERS = [PeerId(bytes([number]) * 32) for number in range(1, 5)]
NAMES = dict(zip(PEERS, ("first", "second", "worker", "former"), strict=True))
CLUSTER = ClusterInfo(id="c", generation=2, masters=frozenset((FIRST, SECOND)), origin="x1")


class Runtime(RunningPods):
    """The pods of a machine, and its service. A UID that begins with "web" is that of a replica."""

    def __init__(self, running):
        self.running = set(running)
        self.has_service = True
        self.is_broken = False

    async def uids(self):
        if self.is_broken:
            raise EngineError("containerd does not start")
        return set(self.running)

    async def stop(self, uids, *, except_replicas=False):
        chosen = {uid for uid in self.running.intersection(uids) if not (except_replicas and uid.startswith("web"))}
        self.has_service &= not chosen
        await asyncio.sleep(0.01)
        self.running -= chosen

    async def is_running(self):
        return self.has_service


class Machine:
    """An agent after it has heard of the restore. It is also the host of its job."""

    def __init__(self, site, peer, running):
        self.site = site
        self.runtime = Runtime(running)
        self.me = Member(peer, NAMES[peer], role=Role.WORKER if peer == WORKER else None, node=NAMES[peer])
        self.cluster = replace(CLUSTER, has_data=peer == FIRST, has_outdated_data=peer in (SECOND, FORMER))
        self.state_directory = site.directory / NAMES[peer]
        self.engine = SimpleNamespace(running_pods=lambda: self.runtime, service=lambda: asyncio.sleep(0, self.runtime))
        self.pods = pods.RestoredPods(self, SimpleNamespace(machines=lambda: site.inventory), self.poll)

    async def poll(self, name, start):
        await start()
        return {"done": True}

    def cluster_members(self):
        return [each.me for each in self.site.machines.values()]

    def is_online(self, peer):
        return peer not in self.site.offline

    def cluster_entries(self, topic):
        return {FIRST: asdict(self.site.progress)}

    async def changes(self):
        yield

    @asynccontextmanager
    async def engine_maintenance(self, message):
        yield
        await self.pods.before_start(self.cluster)
        self.runtime.has_service = True


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Since the backup, the database has moved to the worker, and the web server's pods were replaced."""
    site = SimpleNamespace(directory=tmp_path, offline=set(), progress=Progress(generation=2, has_data=True))
    site.inventory = {peer: SimpleNamespace(accepts=(RESTORES_IN_PLACE,)) for peer in PEERS}
    running = {FIRST: ["dns", "web-3"], SECOND: ["queue", "web-4"], WORKER: ["db-2", "web-5"], FORMER: ["cache"]}
    site.machines = {peer: Machine(site, peer, uids) for peer, uids in running.items()}
    site.running = lambda: {NAMES[peer]: sorted(each.runtime.running) for peer, each in site.machines.items()}
    site.first = site.machines[FIRST]
    backup = data_directory(site.first.state_directory, "x1")
    backup.mkdir(parents=True)
    stored = {"dns": "first", "db-1": "second", "queue": "second", "web-1": "worker", "cache": "former"}
    write_stored(backup, StoredWorkloads(stored | {"job": "first"}, finished=["job"]))

    async def ask(host, peer, request):
        return await site.machines[peer].pods.serve(SimpleNamespace(peer=host.me.peer), request)

    monkeypatch.setattr(pods, "ask", ask)
    monkeypatch.setattr(pods, "RETRY", 0)
    return site


async def start(machine):
    await machine.pods.before_start(machine.cluster)


async def test_before_the_api_starts_only_known_pods_and_replicas_still_run(site):
    await start(site.first)
    assert site.running() == {"first": ["dns"], "second": ["queue", "web-4"], "worker": ["web-5"], "former": []}
    assert RestoredWorkloads.load(site.first.state_directory, "x1").missing_pods == ["db-1", "web-1"]


async def test_unknown_replicas_are_stopped_before_their_kubelet_restarts(site):
    await start(site.first)
    await start(site.machines[SECOND])
    worker = site.machines[WORKER]
    await worker.pods.run()
    assert not worker.runtime.has_service, "no master is ready yet"
    site.progress = replace(site.progress, is_ready=True)
    await worker.pods.run()
    assert worker.runtime.has_service
    assert site.running() == {"first": ["dns"], "second": ["queue"], "worker": [], "former": []}


async def test_a_worker_that_the_administrator_has_stopped_stays_stopped(site):
    worker = site.machines[WORKER]
    worker.runtime.has_service = False
    await start(site.first)
    site.progress = replace(site.progress, is_ready=True)
    await worker.pods.run()
    assert not worker.runtime.has_service


async def test_a_later_start_stops_no_pod_that_the_restored_cluster_has_created(site):
    await start(site.first)
    site.machines[WORKER].runtime.running.add("db-3")
    await start(Machine(site, FIRST, []))  # the agent has restarted
    assert "db-3" in site.running()["worker"]


async def test_a_former_master_that_was_off_stops_its_pods_unasked(site):
    site.offline.add(FORMER)
    await start(site.first)
    assert site.running()["former"] == ["cache"]
    await site.machines[FORMER].pods.run()
    assert site.running()["former"] == []


async def test_a_worker_that_is_a_master_in_the_backup_stops_all_pods_before_its_node_is_deleted(site):
    backup = data_directory(site.first.state_directory, "x1")
    write_stored(backup, StoredWorkloads({"dns": "first", "db-2": "worker"}, masters=["first", "worker"]))
    await start(site.first)
    assert (site.running()["first"], site.running()["worker"]) == (["dns"], [])


async def test_neither_a_broken_nor_an_old_machine_prevents_the_restore(site, monkeypatch):
    monkeypatch.setattr(pods, "PATIENCE", 0.05)
    site.machines[SECOND].runtime.is_broken = True
    site.inventory[WORKER].accepts = ()
    await start(site.first)
    assert RestoredWorkloads.load(site.first.state_directory, "x1").missing_pods == []


@pytest.mark.parametrize(("sender", "origin"), [(FORMER, "x1"), (FIRST, "x2")], ids=["no master", "another restore"])
async def test_only_a_master_of_the_present_restore_can_stop_pods(site, sender, origin):
    request = {"request": "stop-pods", "origin": origin, "pods": ["db-2"]}
    with pytest.raises(OperationError):
        await site.machines[WORKER].pods.serve(SimpleNamespace(peer=sender), request)
    assert "db-2" in site.running()["worker"]

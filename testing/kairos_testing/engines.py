"""For authors of engines: a check of the `Engine` interface, and a fake engine that passes it.

`check_engine` runs an engine in this process, so give the engine its own root directory. `engine_conformance` runs this
check and more on a lab machine.

    async def test_my_engine_keeps_the_contract(tmp_path):
        await check_engine(lambda: MyEngine(root=tmp_path))
"""

from __future__ import annotations

import asyncio
import json
import tempfile
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import KW_ONLY, dataclass, field, replace
from pathlib import Path

from kairos_core.errors import EngineError, ExternalDatastoreError
from kairos_core.host.lan_addresses import lan_attachment
from kairos_core.interfaces import Engine, EngineService
from kairos_core.interfaces.datastore import Datastore, Snapshot
from kairos_core.model import Attachment, EngineState, EngineStatus, Join, NodePlan, Role
from kairos_core.settings import SecretStr
from kairos_sdk.datastore.compatibility import check_restorable
from kairos_sdk.datastore.files import SnapshotFiles, check_restore_space
from kairos_testing.agent_tasks import agent_tasks
from kairos_testing.database_files import read_database, write_database

CLUSTER_TOKEN = "conformance-cluster-token"

PLAN = NodePlan(
    role=Role.MASTER,
    node_name="conformance",
    attachment=Attachment(node_ip="127.0.0.1"),
    cluster_token=SecretStr(CLUSTER_TOKEN),
)
"""A plan for a single master on the loopback address. It suits fakes; kubeadm rejects that address."""


async def check_engine(
    make: Callable[[], Engine],
    plan: NodePlan | None = None,
    patience: float = 60.0,
    *,
    then: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Check an engine against the `Engine` contract. Raises AssertionError.

    Each call of `make` returns a new engine object for the same machine, which must be clean at first. The check really
    starts Kubernetes, waits up to `patience` seconds per start, and removes it again. The default plan is a single
    master on this machine's LAN address. `then` runs more checks before the removal. The tasks of an engine object are
    cancelled when the next one takes over, as when an agent exits.
    """
    plan = plan or replace(PLAN, attachment=lan_attachment().merged(PLAN.attachment))
    engine = make()
    version = await engine.installed()
    assert version is None or version, "installed() must return None or a version, not an empty string"
    assert (await engine.status()).state is EngineState.ABSENT, "before apply() the state must be absent"
    await _check_impossible_plans(engine, plan)
    try:
        async with agent_tasks():
            first = await _check_first_start(engine, plan, patience)
        async with agent_tasks():
            await _check_restarted_agent(make(), plan, first)
            await _check_service(make(), plan, first)
        if then is not None:
            async with agent_tasks():
                await then()
    finally:
        await engine.remove()
    assert (await engine.status()).state is EngineState.ABSENT, "after remove() the state must be absent"
    assert await make().service() is None, "after remove() there must be no service"
    await engine.remove()  # removing twice is allowed


async def _check_first_start(engine: Engine, plan: NodePlan, patience: float) -> EngineStatus:
    """Start a master, and return its status when it is ready."""
    await engine.apply(plan)
    first = await _ready(engine, patience)
    _check_master(first, plan)
    await engine.apply(plan)
    again = await engine.status()
    assert again.state is EngineState.READY, f"applying an equal plan must change nothing: {again.message}"
    assert again.join_token == first.join_token, "applying an equal plan must not change the join token"
    return first


async def _check_impossible_plans(engine: Engine, plan: NodePlan) -> None:
    for impossible in (
        replace(plan, role=Role.WORKER, join=None),
        replace(plan, role=Role.HA, join=None, datastore=None),
        replace(plan, role=Role.NONE),
    ):
        refusal = await _refusal(engine, impossible)
        assert refusal is not None, f"apply() must refuse the role {impossible.role} with nothing to join"
        assert CLUSTER_TOKEN not in refusal, "an error must not show the cluster's token"
        state = (await engine.status()).state
        assert state is EngineState.ABSENT, "a plan that is refused must leave nothing behind"


async def _refusal(engine: Engine, plan: NodePlan) -> str | None:
    try:
        await engine.apply(plan)
    except EngineError as error:
        return str(error)
    return None


async def _check_restarted_agent(engine: Engine, plan: NodePlan, first: EngineStatus) -> None:
    """Check that a new engine object, as in a restarted agent, takes over the running Kubernetes."""
    await engine.apply(plan)
    status = await engine.status()
    assert status.state is EngineState.READY, f"a restarted agent must find the running Kubernetes: {status.message}"
    assert status.join_token == first.join_token, "a restarted agent must not start another cluster"


async def _check_service(engine: Engine, plan: NodePlan, first: EngineStatus) -> None:
    """Check that a new engine object can control a Kubernetes service that is already running.

    The object has applied no configuration, as in a CLI command.
    """
    service = await engine.service()
    if service is None:
        return
    assert service.name, "a service must have a name"
    assert await service.is_running(), "the service of a ready engine must run"
    status = await engine.status()
    assert status.state is EngineState.READY, f"a new engine object must report ready: {status.message}"
    async with asyncio.timeout(30):
        lines = [line async for line in service.log(50)]
    for secret in (plan.cluster_token, first.join_token):
        shown = secret is not None and any(secret.get_secret_value() in line for line in lines)
        assert not shown, "a log must not show a secret"
    await service.stop()
    assert not await service.is_running(), "after stop() the service must not run"
    status = await engine.status()
    is_reported = status.state in (
        EngineState.STOPPED,
        EngineState.FAILED,
    )  # FAILED if the engine cannot tell a stop from a crash
    assert is_reported, f"a stopped engine must not be {status.state}: {status.message}"
    await service.start()
    await service.start()  # starting a running service is allowed
    await _runs(service)


async def _runs(service: EngineService) -> None:
    """Wait until the service runs, since an init system may start it with a delay."""
    for _ in range(100):
        if await service.is_running():
            return
        await asyncio.sleep(0.1)
    raise AssertionError("the service is not running after start()")


async def _ready(engine: Engine, patience: float) -> EngineStatus:
    status = await engine.status()
    try:
        async with asyncio.timeout(patience):
            while status.state is not EngineState.READY:
                assert status.state is not EngineState.ABSENT, "after apply() the state must not be absent"
                assert status.state is not EngineState.FAILED, f"the engine failed: {status.message}"
                await asyncio.sleep(0.2)
                status = await engine.status()
    except TimeoutError:
        raise AssertionError(f"the Kubernetes engine was not ready within {patience:.0f} s: {status.message}") from None
    return status


def _check_master(status: EngineStatus, plan: NodePlan) -> None:
    assert status.join_token is not None, "a ready master must report its join token"
    assert status.kubeconfig is not None, "a ready master must report its kubeconfig"
    assert plan.node_name in status.nodes, f"the cluster must have the node {plan.node_name}: {status.nodes}"
    shown = f"{status!r} {status.message}"
    for secret in (status.join_token, status.kubeconfig, plan.cluster_token):
        assert secret is None or secret.get_secret_value() not in shown, "a status must not show a secret"


@dataclass
class FakeCluster:
    """The shared state of the fake engines of one cluster: its join token and its nodes."""

    token: str = ""
    nodes: dict[str, Role] = field(default_factory=dict)
    expelled: set[str] = field(default_factory=set)  # removed nodes that still run; they rejoin after a restart
    _: KW_ONLY
    uid: str = field(default_factory=lambda: str(uuid.uuid4()))
    objects: dict[str, str] = field(default_factory=dict)  # data for tests to write, back up and restore


class FakeService(EngineService):
    """The service of a fake engine: a running flag and a list of log lines."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        self.name = "fake"
        self.runs = True
        self.lines = list(lines)

    async def is_running(self) -> bool:
        return self.runs

    async def start(self) -> None:
        self.runs = True

    async def stop(self) -> None:
        self.runs = False

    async def log(self, lines: int, *, follow: bool = False) -> AsyncIterator[str]:
        for line in self.lines[-lines:]:
            yield line


class FakeEngine(Engine):
    """A fake engine without processes. It is ready after `delay` status calls, and fails with a wrong join token.

    Give the engines of one cluster the same `FakeCluster`. `plans` records each changed plan, and `removals` counts the
    calls of `remove`.
    """

    def __init__(self, cluster: FakeCluster | None = None, delay: int = 1) -> None:
        self.cluster = cluster if cluster is not None else FakeCluster()
        self.plans: list[NodePlan] = []
        self.removals = 0
        self._plan: NodePlan | None = None
        self._service = FakeService(["the fake has started"])
        self._delay = delay
        self._asked = 0

    async def installed(self) -> str | None:
        return "fake 1.0"

    async def apply(self, plan: NodePlan) -> None:
        plan.check()
        if plan.join is None and (plan.role is Role.WORKER or (plan.role is Role.HA and not plan.datastore)):
            raise EngineError(
                f"a node with the role {plan.role} needs a server to join, but none was given. Wait for a master."
            )
        if plan != self._plan:
            self._plan = plan
            self._asked = 0
            self.plans.append(plan)
            self.cluster.expelled.discard(plan.node_name)
        self._service.runs = True
        if plan.join is None and not self.cluster.token:
            given = plan.cluster_token.get_secret_value() if plan.cluster_token else "made-by-fake"
            self.cluster.token = f"fake::{given}"

    async def status(self) -> EngineStatus:
        plan = self._plan
        if plan is None:
            return EngineStatus(EngineState.ABSENT)
        if not self._service.runs:
            return EngineStatus(EngineState.FAILED, "the fake was stopped")
        if plan.join and not self._is_admitted(plan.join):
            return EngineStatus(EngineState.FAILED, "401 Unauthorized: the join token is wrong")
        self._asked += 1
        if self._asked < self._delay:
            return EngineStatus(EngineState.STARTING, "the fake is still starting")
        if plan.node_name not in self.cluster.expelled:
            self.cluster.nodes[plan.node_name] = plan.role
        if not plan.role.is_master:
            return EngineStatus(EngineState.READY)
        address = plan.attachment.endpoint or plan.attachment.node_ip
        return EngineStatus(
            EngineState.READY,
            join_token=SecretStr(self.cluster.token),
            kubeconfig=SecretStr(f"apiVersion: v1\nclusters: [{{cluster: {{server: 'https://{address}:6443'}}}}]\n"),
            nodes=tuple(sorted(self.cluster.nodes)),
        )

    async def remove(self) -> None:
        self.removals += 1
        if self._plan is not None:
            self.cluster.nodes.pop(self._plan.node_name, None)
        self._plan = None

    async def expel(self, node_name: str) -> None:
        if self._plan is None or not self._plan.role.is_master:
            raise EngineError("only a master can remove a node from the cluster")
        if self.cluster.nodes.pop(node_name, None) is not None:
            self.cluster.expelled.add(node_name)

    async def service(self) -> FakeService | None:
        return self._service if self._plan is not None else None

    def datastore(self) -> Datastore | None:
        return FakeDatastore(self)

    def _is_admitted(self, join: Join) -> bool:
        return join.token.get_secret_value() == self.cluster.token


class FakeDatastore(Datastore):
    """The datastore of a fake engine. Its snapshots are real SQLite files with the content of the `FakeCluster`.

    A restore overwrites that object, which the other engines of the cluster share.
    """

    def __init__(self, engine: FakeEngine) -> None:
        self._engine = engine
        self._cluster = engine.cluster

    async def snapshot(self, directory: Path) -> Snapshot:
        plan = self._master_plan()
        cluster = self._cluster
        if plan is None:
            raise EngineError("only a master can take a snapshot, and this machine is not one.")
        if plan.datastore is not None:
            raise ExternalDatastoreError
        async with SnapshotFiles.create(directory, "sqlite") as files:
            content = json.dumps({"nodes": cluster.nodes, "objects": cluster.objects})
            write_database(directory / "sqlite.db", cluster.uid, content)
            files.write("token", cluster.token.encode())
            return await files.finish("fake", await self._engine.installed() or "", plan.node_name)

    async def final_snapshot(self, directory: Path) -> Snapshot:
        await self.stop_api()
        return await self.snapshot(directory)

    async def stop_api(self) -> None:
        if self._master_plan() is not None:
            await self._engine._service.stop()

    async def check(self, snapshot: Snapshot, plan: NodePlan, size: int = 0) -> None:
        if plan.datastore is not None:
            raise ExternalDatastoreError
        check_restorable(snapshot, "fake", await self._engine.installed())
        check_restore_space(Path(tempfile.gettempdir()), size)

    async def restore(self, directory: Path, snapshot: Snapshot, plan: NodePlan) -> NodePlan:
        await self.check(snapshot, plan)
        files = await SnapshotFiles.verified(directory, snapshot)
        cluster = self._cluster
        content = json.loads(read_database(directory / "sqlite.db"))
        cluster.uid = snapshot.cluster_uid
        cluster.token = files.read("token").decode()
        cluster.nodes = {name: Role(role) for name, role in content["nodes"].items()}
        cluster.objects = content["objects"]
        return replace(plan, cluster_token=SecretStr(cluster.token), worker_token=None)

    def _master_plan(self) -> NodePlan | None:
        plan = self._engine._plan
        return plan if plan is not None and plan.role.is_master else None

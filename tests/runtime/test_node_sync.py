import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from kairos_core import ClusterObjects, EngineError, EngineState, EngineStatus, PeerId, Role, SecretStr
from kairos_core.cluster.election.paxos import Continuation, Decision
from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.removal.node_sync import CONTROL_PLANE, Machines, Node, Record, decide, is_in_step
from kairos_core.cluster.view import Departure, NodeEntry, OrderedState, RemovalStatus, Replacement, Report, View
from kairos_core.crypto.identity import Identity
from kairos_core.kubernetes import node_pods
from kairos_core.kubernetes.connections import keep_connections
from kairos_core.kubernetes.node_records import NodeRecords
from kairos_core.runtime import node_sync
from kairos_core.runtime.node_sync import MAX_AGE, NodeSync, sweep_start
from kairos_core.trust.signed_orders import REVOKE, Order, OrderBook, sign_order
from kairos_sdk.kubernetes.local_volumes import local_volumes
from kairos_testing.k3s.api import Api
from kairos_testing.k3s.store import Heartbeat, Store
from tests.kubernetes.without_tls import api_server

KEY, NETWORK = Identity(b"k" * 32), bytes(16)
NOW, HOUR = 1_800_000_000, 3600


@pytest.mark.parametrize(
    ("signed", "body", "offset", "start"),
    [
        pytest.param(NOW - 100, {}, 0, NOW - 100, id="older order"),
        pytest.param(NOW + HOUR, {}, 0, NOW - 10, id="older order from a fast clock"),
        pytest.param(NOW + HOUR, {"at": NOW - 100}, 0, NOW - 100, id="fast clock"),
        pytest.param(NOW - HOUR, {"at": NOW - 100}, 0, NOW - 100, id="slow clock"),
        pytest.param(NOW, {"at": NOW + HOUR}, 0, NOW - 10, id="fast agent"),
        pytest.param(NOW, {"at": NOW + HOUR - 100}, HOUR, NOW - 100, id="slow master"),
        pytest.param(0, {"at": 0}, 0, NOW - MAX_AGE, id="long ago"),
    ],
)
def test_the_revocation_time_is_corrected_for_clock_skew_when_finding_unknown_nodes(signed, body, offset, start):
    book = OrderBook(KEY.peer_id, NETWORK)
    book.take(sign_order(Order(REVOKE, str(KEY.peer_id), signed * 1000, body), KEY, NETWORK).raw)
    assert sweep_start(book, 10, NOW, offset) == start


MASTER, OLD, NEW = (PeerId(bytes([number]) * 32) for number in (1, 2, 3))
TAINT = {"key": "gpu", "value": "yes", "effect": "NoSchedule"}


class Cluster:
    """A fake API server, and the view of its master. A machine's address ends with the first byte of its peer id."""

    def __init__(self, kubeconfig: str, store: Store, silent: set[str]) -> None:
        self.kubeconfig, self.store, self.silent, self.api = kubeconfig, store, silent, NodeRecords(kubeconfig)
        self.view, self.decision = View(me=MASTER), Decision("c", MASTER, "", (), None, 1)
        engine = SimpleNamespace(status=EngineStatus(EngineState.READY, kubeconfig=SecretStr(kubeconfig)))
        self.sync = NodeSync(SimpleNamespace(engine=engine, look=lambda: self.view, actions=self))
        self.join(MASTER, "one", "control-plane")

    def register(self, name: str, address: str, *roles: str) -> None:
        self.store.beat(Heartbeat(name, "password", address, roles), is_first=True)
        self.silent.discard(name)

    def introduce(self, peer: PeerId, name: str, engine: str = "ready") -> None:
        nodes = {**self.view.nodes, peer: NodeEntry(peer, name, node=name)}
        reports = {**self.view.reports, peer: Report(engine=engine, address=f"10.1.0.{peer.public_key[0]}")}
        self.view = replace(self.view, nodes=nodes, reports=reports, alive=self.view.alive | {peer})

    def join(self, peer: PeerId, name: str, *roles: str) -> None:
        self.introduce(peer, name)
        self.register(name, self.view.reports[peer].address, *roles)

    def forget(self, peer: PeerId) -> None:
        """Let a machine be off for so long that the ledger does not list it."""
        self.silent.add(self.view.nodes[peer].node)
        nodes = {other: each for other, each in self.view.nodes.items() if other != peer}
        self.view = replace(self.view, nodes=nodes, alive=self.view.alive - {peer})

    def remove(self, peer: PeerId, name: str, successor: PeerId | None = None) -> None:
        """Remove a machine, as if a master had already deleted its Node once."""
        self.forget(peer)
        self.view = replace(
            self.view,
            leave_requests={peer: name},
            overrides={peer: Role.NONE},
            farewells={("c", peer, MASTER): RemovalStatus(is_done=True)},
            replacements={peer: Replacement(peer=peer, successor=successor, node=name)} if successor else {},
        )

    def restore(self, cluster_id: str = "c") -> None:
        self.decision = replace(self.decision, cluster_id=cluster_id, continues=Continuation("backup"))

    async def check(self, **facts) -> list[str]:
        """Run one check, and return the names of the remaining Nodes."""
        await self.sync.check(self.api, Machines(view=self.view, decision=self.decision, **facts))
        return [node.name for node in await self.api.outlines()]


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    store, silent = Store(tmp_path / "state.json", shared=False), set()
    listed, create = store.nodes, Api.__init__
    monkeypatch.setattr(node_pods, "SETTLE", 0)
    monkeypatch.setattr(store, "nodes", lambda grace: [(n, node, n not in silent) for n, node, _ in listed(grace)])
    monkeypatch.setattr(Api, "__init__", lambda self, _, *rest, **more: create(self, store, *rest, **more))
    with api_server(tmp_path) as kubeconfig:
        async with keep_connections():
            yield Cluster(kubeconfig, store, silent)


async def test_a_new_unknown_worker_is_deleted_only_after_two_consecutive_checks(cluster):
    cluster.introduce(OLD, "planned-name")
    cluster.register("renamed", "10.1.0.2")
    cluster.register("late", "10.1.0.3")
    cluster.register("master", "10.1.0.4", "control-plane")
    cluster.register("unknown", "10.1.0.1")
    objects = ClusterObjects(cluster.kubeconfig, "test")
    for name in ("one", "unknown"):
        await objects.apply(
            {"kind": "Pod", "metadata": {"name": name, "namespace": "default"}, "spec": {"nodeName": name}}
        )
    for since in (None, None, time.time() + 60, time.time() + 60, 0):
        assert len(await cluster.check(unknown_since=since)) == 5
    cluster.introduce(NEW, "late")
    assert await cluster.check(unknown_since=0) == ["late", "master", "one", "renamed"]
    assert [pod["metadata"]["name"] for pod in await objects.list("Pod")] == ["one"]


async def test_nodes_of_offline_machines_and_nodes_joined_by_hand_survive_a_restore(cluster):
    cluster.join(OLD, "two")
    cluster.register("by-hand", "192.168.0.9")
    await cluster.check()
    cluster.forget(OLD)
    cluster.silent.add("by-hand")
    cluster.introduce(NEW, "two", "starting")  # a namesake that nobody has approved
    cluster.restore()
    assert await cluster.check() == ["by-hand", "one", "two"]


@pytest.mark.parametrize("has_records", [True, False])
async def test_the_node_of_a_removed_machine_is_deleted_again_after_a_restore(cluster, has_records):
    cluster.join(OLD, "two")
    if has_records:
        await cluster.check()
    cluster.remove(OLD, "two")
    cluster.restore()
    assert await cluster.check() == ["one"]


async def test_a_restore_deletes_former_masters_but_not_a_master_with_an_overridden_node_name(cluster):
    cluster.join(OLD, "two", "control-plane")
    cluster.introduce(MASTER, "planned-name")
    assert await cluster.check() == ["one", "two"]
    cluster.restore()
    assert await cluster.check() == ["one"]


async def test_a_worker_that_becomes_a_master_during_a_check_keeps_its_node(cluster):
    cluster.join(OLD, "two", "control-plane")
    cluster.restore()
    before = Machines(view=cluster.view, decision=cluster.decision)
    cluster.decision = replace(cluster.decision, ha=(OLD,))
    with pytest.raises(EngineError, match="the masters have just changed"):
        await cluster.sync.check(cluster.api, before)
    assert await cluster.check() == ["one", "two"]


@pytest.mark.parametrize("labels", [{}, {"kairos.io/cordoned-by-rollout": "1"}])
async def test_a_former_master_keeps_the_users_cordon_but_not_that_of_a_rollout(cluster, labels):
    cluster.join(OLD, "two", "control-plane")
    cluster.store.patch("two", is_cordoned=True, labels=labels)
    await cluster.check()
    cluster.restore()
    for _ in range(2):
        assert await cluster.check() == ["one"]
    cluster.join(OLD, "two")
    await cluster.check()
    assert (await cluster.api.node("two")).is_cordoned is (not labels)


async def test_a_rollout_that_cordons_a_former_master_first_does_not_end_the_users_cordon(cluster):
    cluster.join(OLD, "two", "control-plane")
    cluster.store.patch("two", is_cordoned=True, labels={})
    await cluster.check()
    cluster.restore()
    for _ in range(2):
        await cluster.check()
    cluster.join(OLD, "two")
    cluster.store.patch("two", is_cordoned=True, labels={"kairos.io/cordoned-by-rollout": "true"})
    await cluster.check()
    node = await cluster.api.node("two")
    assert node.is_cordoned
    assert "kairos.io/cordoned-by-rollout" not in node.labels


async def test_after_all_machines_were_lost_their_nodes_go_and_a_namesake_gets_the_labels(cluster):
    cluster.join(OLD, "two")
    cluster.join(lost := PeerId(b"\4" * 32), "three")
    cluster.store.patch("two", is_cordoned=False, labels={"disk": "ssd"})
    await cluster.check()
    cluster.forget(OLD)
    cluster.forget(lost)
    cluster.introduce(NEW, "two", "starting")
    cluster.restore("another cluster")
    assert await cluster.check() == ["one"]
    cluster.join(NEW, "two")
    assert await cluster.check() == ["one", "two"]
    assert (await cluster.api.node("two")).labels["disk"] == "ssd"


async def test_a_restored_node_that_its_new_machine_keeps_ready_is_not_deleted(cluster, monkeypatch):
    cluster.join(OLD, "two")
    await cluster.check()
    cluster.remove(OLD, "two", NEW)
    cluster.join(NEW, "two")
    for seconds, machine in ((120, OLD), (0, NEW)):
        monkeypatch.setattr(node_sync, "SETTLE", seconds)
        assert await cluster.check() == ["one", "two"]
        assert (await cluster.api.load())[0]["two"].machine == machine
    assert not await cluster.sync.prepare(NodeRemoval("c", OLD, "two"))


async def machine_of(cluster, name):
    await cluster.check()
    record = (await cluster.api.load())[0].get(name)
    return record and record.machine


def report_address_of(cluster, peer, other):
    reports = {**cluster.view.reports, peer: cluster.view.reports[other]}
    cluster.view = replace(cluster.view, reports=reports)


@pytest.mark.parametrize("peers", [(OLD, NEW), (NEW, OLD)])
async def test_a_member_that_reports_the_name_of_an_online_machine_never_gets_its_node(cluster, monkeypatch, peers):
    monkeypatch.setattr(node_sync, "SETTLE", 0)
    for peer in peers:
        cluster.introduce(peer, "two")
    cluster.register("two", cluster.view.reports[OLD].address)
    assert await machine_of(cluster, "two") == OLD
    report_address_of(cluster, NEW, OLD)
    assert await machine_of(cluster, "two") == OLD


async def test_a_node_whose_agent_is_stopped_does_not_pass_to_a_member_at_another_address(cluster, monkeypatch):
    monkeypatch.setattr(node_sync, "SETTLE", 0)
    cluster.join(OLD, "two")
    await cluster.check()
    cluster.introduce(NEW, "two")
    cluster.view = replace(cluster.view, alive=cluster.view.alive - {OLD})
    assert await machine_of(cluster, "two") == OLD


@pytest.mark.parametrize("is_reinstalled", [False, True])
async def test_a_node_passes_to_a_namesake_only_if_it_stays_ready_without_its_machine(
    cluster, monkeypatch, is_reinstalled
):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(node_sync, "time", SimpleNamespace(monotonic=lambda: clock.now))
    cluster.join(OLD, "two")
    await cluster.check()
    cluster.introduce(NEW, "two")
    report_address_of(cluster, NEW, OLD)
    await cluster.check()
    clock.now += HOUR
    cluster.view = replace(cluster.view, alive=cluster.view.alive - {OLD})
    assert await machine_of(cluster, "two") == OLD
    clock.now += node_sync.SETTLE
    if not is_reinstalled:
        cluster.silent.add("two")
    assert await machine_of(cluster, "two") == (NEW if is_reinstalled else OLD)


async def test_a_member_without_kubernetes_does_not_get_a_node_that_was_joined_by_hand(cluster):
    cluster.register("by-hand", "192.168.0.9")
    cluster.introduce(NEW, "by-hand", "absent")
    assert await machine_of(cluster, "by-hand") is None


@pytest.mark.parametrize("successor", [NEW, None])
async def test_only_a_successor_gets_the_labels_and_taints_of_a_removed_node(cluster, successor):
    cluster.join(OLD, "two")
    cluster.store.patch("two", is_cordoned=True, labels={"disk": "ssd", "kubernetes.io/arch": "arm"})
    cluster.store.taint("two", [TAINT, {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}])
    cluster.remove(OLD, "two", successor)
    assert await cluster.sync.prepare(NodeRemoval("c", OLD, "two"))
    cluster.store.forget("two")
    await cluster.check()
    cluster.join(NEW, "two")
    await cluster.check()
    node = await cluster.api.node("two")
    assert (node.labels.get("disk"), node.taints) == (("ssd", (TAINT,)) if successor else (None, ()))
    assert not node.is_cordoned
    assert "kubernetes.io/arch" not in node.labels


async def test_a_successor_keeps_the_cordon_of_a_restored_node_that_it_already_uses(cluster):
    cluster.join(OLD, "two")
    await cluster.check()
    cluster.remove(OLD, "two", NEW)
    cluster.silent.discard("two")
    cluster.introduce(NEW, "two")
    cluster.store.patch("two", is_cordoned=True, labels={})
    assert await cluster.sync.prepare(NodeRemoval("c", OLD, "two"))
    cluster.store.forget("two")
    await cluster.check()
    cluster.join(NEW, "two")
    await cluster.check()
    assert (await cluster.api.node("two")).is_cordoned


@pytest.mark.parametrize("by_user", [False, True])
async def test_an_unfinished_removal_leaves_only_the_users_own_cordon(cluster, by_user):
    cluster.join(OLD, "two")
    cluster.store.patch("two", is_cordoned=by_user, labels={})
    staying, cluster.view = cluster.view, replace(cluster.view, departures={("c", OLD): Departure("two")})
    for _ in range(2):  # the drain is blocked
        await cluster.sync.prepare(NodeRemoval("c", OLD, "two"))
        cluster.store.cordon("two")
    await cluster.check()
    assert (await cluster.api.node("two")).is_cordoned
    cluster.view = staying
    await cluster.check()
    assert (await cluster.api.node("two")).is_cordoned is by_user


async def restore_during_removal(cluster, *, by_user=False):
    """Leave the Node `two` as a backup has it that was taken during the drain, and forget its machine."""
    cluster.join(OLD, "two")
    await cluster.check()
    cluster.store.patch("two", is_cordoned=by_user, labels={})
    await cluster.sync.prepare(NodeRemoval("c", OLD, "two"))
    cluster.store.cordon("two")
    cluster.forget(OLD)
    cluster.restore()


async def is_cordoned(cluster):
    await cluster.check()
    return (await cluster.api.node("two")).is_cordoned


@pytest.mark.parametrize("settle", [0, HOUR])
@pytest.mark.parametrize("by_user", [False, True])
async def test_a_restored_removal_leaves_a_rejoined_machine_only_the_users_cordon(
    cluster, monkeypatch, by_user, settle
):
    monkeypatch.setattr(node_sync, "SETTLE", settle)
    await restore_during_removal(cluster, by_user=by_user)
    cluster.join(NEW, "two")
    assert await is_cordoned(cluster) is by_user
    assert not cluster.sync.stale_cordons
    cluster.store.cordon("two")
    assert await is_cordoned(cluster), "the user's later cordon"


async def test_the_restored_cordon_of_a_revocation_goes_once_the_reinstalled_machine_is_ready(cluster):
    cluster.join(OLD, "two")
    await cluster.check()
    cluster.store.cordon("two")
    cluster.forget(OLD)
    cluster.silent.clear()
    cluster.view = replace(cluster.view, mandate=OrderedState(revoked={OLD: "two"}))
    cluster.restore()
    cluster.introduce(NEW, "two", "starting")
    assert await is_cordoned(cluster)
    cluster.join(NEW, "two")
    assert not await is_cordoned(cluster)


async def test_a_restored_cordon_without_any_known_machine_is_reported_until_the_user_ends_it(cluster):
    await restore_during_removal(cluster)
    assert await is_cordoned(cluster)
    assert cluster.sync.stale_cordons == {"two"}
    assert not await cluster.sync.check(cluster.api, Machines(view=cluster.view, decision=cluster.decision))
    cluster.store.patch("two", is_cordoned=False, labels={})
    await cluster.check()
    assert not cluster.sync.stale_cordons


async def test_a_cordon_that_cannot_be_undone_is_reported(cluster, monkeypatch):
    async def refuse(*_):
        raise EngineError("a webhook denies it")

    await restore_during_removal(cluster)
    cluster.join(NEW, "two")
    monkeypatch.setattr(cluster.api, "patch", refuse)
    with pytest.raises(EngineError):
        await cluster.check()
    assert cluster.sync.stale_cordons == {"two"}


async def test_only_volumes_that_are_bound_to_one_node_are_local(cluster):
    objects = ClusterObjects(cluster.kubeconfig, "test")
    for name, nodes in (("here", ["two"]), ("shared", ["one", "two"]), ("there", ["one"])):
        rule = {"key": "kubernetes.io/hostname", "operator": "In", "values": nodes}
        affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}}
        spec = {"nodeAffinity": affinity, "claimRef": {"namespace": "shop", "name": "db"}}
        await objects.apply({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
    await objects.apply({"kind": "PersistentVolume", "metadata": {"name": "nfs"}, "spec": {}})
    assert await local_volumes(cluster.kubeconfig, "two") == ["here (shop/db)"]


async def test_the_node_of_a_long_absent_machine_stays_while_the_master_knows_no_cluster(cluster):
    cluster.join(OLD, "away")
    await cluster.check()
    cluster.forget(OLD)
    cluster.decision = None
    assert await cluster.check() == ["away", "one"]


async def test_a_master_whose_clock_is_behind_takes_no_node_for_a_new_one(cluster):
    cluster.register("by-hand", "10.1.0.9")
    long_ago = time.time() - 1000 * HOUR
    for _ in range(2):
        assert await cluster.check(unknown_since=long_ago, unknown_until=long_ago + HOUR) == ["by-hand", "one"]


async def test_the_name_of_a_revoked_machine_passes_on_with_the_record_of_its_node(cluster):
    removal = NodeRemoval("c", OLD, "Shop", is_revoked=True)
    cluster.join(OLD, "shop")
    await cluster.check()
    assert not await cluster.sync.has_passed_on(removal)
    cluster.forget(OLD)
    await cluster.api.node("shop")
    await cluster.api.delete("shop")
    cluster.join(NEW, "shop")
    await cluster.check()
    cluster.forget(NEW)
    assert await cluster.sync.has_passed_on(removal)
    cluster.view = replace(cluster.view, mandate=SimpleNamespace(revoked={OLD: "shop", NEW: "shop"}))
    assert not await cluster.sync.has_passed_on(removal)


@pytest.mark.parametrize(
    ("database_users", "role", "is_stale"),
    [({MASTER}, "worker", True), ({MASTER}, "master/ha", False), ((), "worker", False)],
)
def test_a_former_master_that_has_registered_in_the_external_database_loses_its_label(database_users, role, is_stale):
    view = View(
        MASTER,
        nodes={MASTER: NodeEntry(MASTER, node="one"), OLD: NodeEntry(OLD, node="two")},
        alive=frozenset([MASTER, OLD]),
        reports={MASTER: Report(role="master", engine="ready"), OLD: Report(role=role, engine="ready")},
        database_users=frozenset(database_users),
    )
    it = Machines(view=view, decision=Decision("c", MASTER, "", (), None, 1))
    node = Node(name="two", uid="u", labels={CONTROL_PLANE: "true"})
    record = Record(uid="u", machine=OLD, cluster="c")
    labels = decide(it, node, record, is_settled=True).patch.get("metadata", {}).get("labels", {})
    assert (labels.get(CONTROL_PLANE, "kept") is None) == is_stale
    assert is_in_step(it, node, record) != is_stale

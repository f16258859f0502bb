"""k3s has changed etcd's minor version within 1.33, and may do so again. Real agents in virtual time."""

import asyncio

import pytest
from kairos_fleet.cli import upgrade_kubernetes
from kairos_fleet.client import etcd_versions

from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.k3s import requirements, running_version, server
from kairos_testing.k3s.log import Fatal
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

ETCD_3_5_21 = "v1.33.6+k3s1"
ETCD_3_5_26 = "v1.33.10+k3s1"
ETCD_3_6 = "v1.33.13+k3s1"
UNKNOWN_OLD = "v1.38.5+k3s1"
UNKNOWN_NEW = "v1.38.9+k3s1"
KEY_FILE = "/etc/kairos/operator.key"
KEY = {"KAIROS_OPERATOR_KEY": KEY_FILE}


class Cluster:
    """One master, and a laptop with a bridge."""

    async def form(self, lab, version, *, has_etcd):
        self.engine = FakeK3s()
        self.node = await lab.add("node")
        self.laptop = await lab.add("laptop")
        network = Network.new(1, operator=True)
        config = self.config = network.cloud_config(sections={"k3s": {"args": ["--cluster-init"] if has_etcd else []}})
        await self.engine.install(self.node, version)
        self.agent = Agent(self.node)
        self.agent.configure(config)
        await self.agent.start()
        Agent(self.laptop).configure(config)
        self.laptop.path(KEY_FILE).touch(0o600)
        self.laptop.path(KEY_FILE).write_text(network.operator_key)
        await self.laptop.start("kairos", "bridge", "--config", CONFIG, env=KEY)
        await self.ready_version()
        await asyncio.sleep(30)
        return self

    async def ready_version(self):
        await until([self.agent], lambda seen: seen[0]["me"]["engine"] == "ready", 120, "a ready master")
        return self.engine.running(self.node).version

    async def kairos(self, line, code=0):
        done = await self.laptop.run("kairos", *line.split(), env=KEY, timeout=3600, check=False)
        assert done.code == code, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    async def upgrade(self, version, code=0):
        self.engine.release(version, self.laptop.path(f"/var/lib/{version}"))
        return await self.kairos(f"upgrade kubernetes {version} --from /var/lib/{version} --yes", code)


def forget_who_has_etcd():
    """Make the laptop's client see what it sees of agents up to 0.8.0. Call it only in the scenario's process."""
    etcd_versions._reported = lambda *_: None


async def skip_the_step(lab, checker):
    if checker == "master":  # as with a laptop of 0.8.0
        upgrade_kubernetes.etcd_versions = lambda *_: {}
    cluster = await Cluster().form(lab, ETCD_3_5_21, has_etcd=True)
    refusal = await cluster.upgrade(ETCD_3_6, code=1)
    assert "needs etcd 3.5.26 first. Run: kairos upgrade kubernetes v1.33.7+k3s3" in refusal, refusal
    assert ("nothing was changed" in refusal) == (checker == "laptop")
    assert await cluster.ready_version() == ETCD_3_5_21
    await cluster.upgrade("v1.33.7+k3s3")
    await cluster.upgrade(ETCD_3_6)
    return await cluster.ready_version()


@pytest.mark.parametrize("checker", ["laptop", "master"])
def test_the_step_that_etcd_requires_is_not_skipped(checker):
    assert run(skip_the_step, checker, seed=1).result == ETCD_3_6


async def fail_and_undo(lab, is_reported):
    if not is_reported:
        forget_who_has_etcd()
    serve = server.serve_kubelet_health
    server.serve_kubelet_health = lambda options: running_version() == ETCD_3_6 or serve(options)
    cluster = await Cluster().form(lab, ETCD_3_5_26, has_etcd=True)
    said = await cluster.upgrade(ETCD_3_6, code=1)
    assert "This release has a new minor version of etcd" in said
    assert f"cannot downgrade a master to {ETCD_3_5_26}" in said
    assert cluster.engine.running(cluster.node).version == ETCD_3_6
    assert "This restores the backup" in await cluster.kairos("rollout undo --yes")
    return await cluster.ready_version()


@pytest.mark.parametrize("is_reported", [True, False])
def test_only_a_restore_takes_a_master_back_to_an_older_etcd(is_reported):
    assert run(fail_and_undo, is_reported, seed=1).result == ETCD_3_5_26


def invent_etcd(first_patch):
    """Let a patch release that Kairos does not know bring etcd 3.8. Call it only in the scenario's process."""
    requirements._ETCD_BY_BRANCH[38] = {(0, 0): (7, 4), (first_patch, 1): (8, 0)}
    requirements._OLDEST_PREDECESSOR[8] = (7, 0)


def crash_after_etcd(version):
    """Let a version exit when its kubelet starts. Call it only in the scenario's process."""
    serve = server.serve_kubelet_health

    def crash(options):
        if running_version() == version:
            raise Fatal("kubelet exited")
        serve(options)

    server.serve_kubelet_health = crash


async def undo_unknown_release(lab, first_patch, fails):
    invent_etcd(first_patch)
    if fails:
        crash_after_etcd(UNKNOWN_NEW)
    cluster = await Cluster().form(lab, UNKNOWN_OLD, has_etcd=True)
    await cluster.upgrade(UNKNOWN_NEW, code=int(fails))
    is_rolled_back = cluster.engine.starts(cluster.node)[-1].version == UNKNOWN_OLD
    is_restored = "This restores the backup" in await cluster.kairos("rollout undo --yes")
    assert await cluster.ready_version() == UNKNOWN_OLD
    return is_rolled_back, is_restored


@pytest.mark.parametrize("fails", [True, False])
def test_data_of_an_etcd_that_no_table_has_goes_back_only_with_a_restore(fails):
    assert run(undo_unknown_release, 9, fails, seed=1).result == (False, True)


@pytest.mark.parametrize("fails", [True, False])
def test_an_unknown_release_with_the_same_etcd_needs_no_restore(fails):
    assert run(undo_unknown_release, 2, fails, seed=1).result == (fails, False)


async def fail_before_etcd_starts(lab):
    check = server.check

    def refuse(options, directory):
        if running_version() == ETCD_3_6:
            raise Fatal("flag provided but not defined")
        check(options, directory)

    server.check = refuse
    cluster = await Cluster().form(lab, ETCD_3_5_26, has_etcd=True)
    await cluster.upgrade(ETCD_3_6, code=1)
    return await cluster.ready_version()


def test_a_master_is_rolled_back_if_the_newer_etcd_has_not_touched_its_data():
    assert run(fail_before_etcd_starts, seed=1).result == ETCD_3_5_26


async def upgrade_and_undo_with_sqlite(lab, is_reported):
    cluster = await Cluster().form(lab, ETCD_3_5_21, has_etcd=False)
    if not is_reported:
        forget_who_has_etcd()
        await cluster.kairos("backup create")
    assert "etcd" not in await cluster.upgrade(ETCD_3_6)
    assert "This restores the backup" not in await cluster.kairos("rollout undo --yes")
    return await cluster.ready_version()


@pytest.mark.parametrize("is_reported", [True, False])
def test_a_master_with_sqlite_needs_neither_the_step_nor_a_restore(is_reported):
    assert run(upgrade_and_undo_with_sqlite, is_reported, seed=1).result == ETCD_3_5_21


async def join_with_another_etcd(lab, of_cluster, of_machine):
    cluster = await Cluster().form(lab, of_cluster, has_etcd=True)
    agents = [Agent(await lab.add(name)) for name in ("second", "third")]
    for agent in agents:
        await cluster.engine.install(agent.machine, of_machine)
        agent.configure(cluster.config)
        await agent.start()
    await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 300, "two workers")
    await cluster.laptop.run("kairos", "cluster", "grow", "--masters=3", "--yes", env=KEY, timeout=3600, check=False)
    messages = [(await agent.status())["me"]["message"] for agent in agents]
    return await cluster.ready_version(), any(f"the cluster runs {of_cluster}" in each for each in messages)


@pytest.mark.parametrize(
    ("of_cluster", "of_machine", "is_refused"),
    [(ETCD_3_5_21, ETCD_3_6, True), (ETCD_3_6, ETCD_3_5_26, True), (ETCD_3_5_21, ETCD_3_5_26, False)],
)
def test_a_master_joins_only_with_an_etcd_that_fits(of_cluster, of_machine, is_refused):
    assert run(join_with_another_etcd, of_cluster, of_machine, seed=1).result == (of_cluster, is_refused)

"""k3s' log tells which manifests are its own. No file of the user passes as one."""

import os
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME
from kairos_engine_k3s.packaged_manifests import PackagedManifests, remove_packaged_manifests, written_manifests

from kairos_core import EngineError, EngineState
from kairos_sdk.service.child_process import ChildProcess
from kairos_sdk.service.definition import File, log_file
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

MANIFESTS = f"{DATA_DIRECTORY}/server/manifests"
START = 1_800_000_000
CHART = "kind: HelmChart\nmetadata: {name: mesh, namespace: kube-system}\nspec: {targetNamespace: mesh-system}\n"


def line_of(name, time):
    stamp = datetime.fromtimestamp(time, UTC).isoformat()
    return f'time="{stamp}" level=info msg="Writing manifest: {MANIFESTS}/{name}"'


class Master:
    """The files of a master, whose log is a file."""

    def __init__(self, root):
        self.disk = Disk(HOME, root)
        self.disk.remember(service="k3s", data_directory=DATA_DIRECTORY)
        self.log = self.disk.path(log_file("k3s"))
        self.log.parent.mkdir(parents=True)

    def agent(self):
        """Return what a newly started agent has."""
        return PackagedManifests(self.disk, ChildProcess(HOME, self.disk.root))

    def write(self, name, text, time):
        path = self.disk.path(f"{MANIFESTS}/{name}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        os.utime(path, (time, time))

    def stage(self, name, text="{}", time=START):
        """Write a manifest as k3s does."""
        with self.log.open("a") as log:
            print(line_of(name, time), file=log)
        self.write(name, text, time + 0.7)

    async def own(self):
        return (await self.agent().add_ons()).manifests


@pytest.fixture
def master(tmp_path):
    master = Master(tmp_path)
    master.stage("coredns.yaml")
    return master


async def test_an_add_on_of_a_later_k3s_is_known_with_its_chart(master):
    master.stage("mesh/mesh-chart.yaml", CHART)
    master.write("shop.yaml", CHART.replace("mesh", "shop"), START + 0.7)
    own = await master.agent().add_ons()
    assert own.manifests == {"coredns", "mesh-chart"}
    assert own.releases == {("mesh-system", "mesh")}


async def test_a_journal_is_searched_too(master):
    supervisor = FakeSupervisor()
    supervisor.words = f"starting\n{master.log.read_text()}"
    assert (await PackagedManifests(master.disk, supervisor).add_ons()).manifests == {"coredns"}


async def test_the_manifests_that_kairos_writes_are_not_the_users(master):
    master.disk.converge([File(f"{MANIFESTS}/kubevip.yaml", "{}")])
    assert await master.own() == {"coredns", "kubevip"}


@pytest.mark.parametrize("state", [EngineState.READY, EngineState.FAILED])
async def test_the_record_outlasts_the_log_and_the_agent(master, state):
    await master.agent().learn_if_due(DATA_DIRECTORY, state)
    master.log.unlink()
    assert await master.own() == {"coredns"}


async def test_a_start_in_the_rotated_log_is_found(master):
    master.log.rename(f"{master.log}.1")
    assert await master.own() == {"coredns"}


async def test_without_a_log_and_a_record_the_add_ons_are_unknown_until_the_next_start(master):
    master.log.unlink()
    with pytest.raises(EngineError, match="no longer shows"):
        await master.own()
    master.stage("coredns.yaml", time=START + 600)
    assert await master.own() == {"coredns"}


async def test_a_manifest_that_only_an_earlier_k3s_has_written_stays_known(master):
    master.stage("mesh.yaml")
    await master.own()
    master.log.unlink()
    master.stage("coredns.yaml", "newer: true", START + 600)
    assert await master.own() == {"coredns", "mesh"}


@pytest.mark.parametrize(("was_known", "delay"), [(True, 1), (True, 600), (False, 600), (False, -600)])
async def test_a_manifest_of_k3s_that_the_user_has_replaced_is_the_users(master, was_known, delay):
    master.stage("mesh.yaml", CHART)
    if was_known:
        await master.own()
    master.write("mesh.yaml", f"{CHART}mine: true\n", START + delay)
    own = await master.agent().add_ons()
    assert (own.manifests, own.releases) == ({"coredns"}, set())


@pytest.mark.parametrize("name", ["mine/coredns.yaml", "coredns.custom.YML"])
async def test_an_addon_that_a_file_of_the_user_shares_is_the_users(master, name):
    master.write(name, "{}", START)
    assert await master.own() == set()


async def test_a_line_that_only_quotes_that_of_k3s_proves_nothing(master):
    with master.log.open("a") as log:
        print(f"E0110 a pod says: {line_of('shop.yaml', START)}", file=log)
    master.write("shop.yaml", "{}", START)
    assert await master.own() == {"coredns"}


async def test_only_the_unchanged_manifests_of_k3s_are_removed(master):
    master.stage("edited.yaml")
    master.write("shop.yaml", "{}", START)
    await master.own()
    master.write("edited.yaml", "mine: true", START + 600)
    remove_packaged_manifests(master.disk, DATA_DIRECTORY)
    assert sorted(os.listdir(master.disk.path(MANIFESTS))) == ["edited.yaml", "shop.yaml"]


@given(st.from_regex(r"([a-z-]{1,9}/)?[a-z.-]{1,9}\.yaml", fullmatch=True), st.integers(0, 2**32), st.text())
def test_a_line_of_k3s_is_found_among_any_others(name, time, noise):
    lines = [noise, line_of(name, time), line_of(name, time).replace("T", f" {noise}?", 1)]
    assert list(written_manifests(lines)) == [(name, time)]

"""The add-ons of k3s change from one version to the next. Real agents in virtual time."""

import asyncio

import pytest

from kairos_testing.agents import Agent, Network, until
from kairos_testing.k3s import server
from kairos_testing.k3s.log import log
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.datastore.test_etcd_in_a_patch_release import Cluster, crash_after_etcd
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

OLDER = "v1.36.3+k3s1"
NEWER = "v1.37.3+k3s1"
MANIFESTS = "/var/lib/rancher/k3s/server/manifests"


def invent_add_on():
    """Give the fake a manifest that no k3s has yet. Call it only in the scenario's process."""
    write_manifests = server.write_manifests

    def write(directory, disabled):
        write_manifests(directory, disabled)
        log("info", f"Writing manifest: {directory}/mesh.yaml")
        (directory / "mesh.yaml").write_text("kind: HelmChart\nmetadata: {name: mesh, namespace: kube-system}\n")

    server.write_manifests = write


async def form_two_clusters(lab, has_manifests):
    invent_add_on()
    config = Network.new(1, 0).cloud_config(vpn={"create": False})
    agents = [Agent(await lab.add(name)) for name in ("first", "second")]
    await lab.partition([agents[0].machine], [agents[1].machine])
    for agent in agents:
        await FakeK3s().install(agent.machine, NEWER)
        if has_manifests:
            agent.machine.path(MANIFESTS).mkdir(parents=True)
            agent.machine.path(f"{MANIFESTS}/shop.yaml").write_text("kind: Service\n")
        agent.configure(config)
        await agent.start()
        await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 400, "a cluster")
        await asyncio.sleep(60)
    await lab.heal()
    await asyncio.sleep(120)
    return sorted([(await agent.status())["me"]["role"] for agent in agents])


@pytest.mark.parametrize(("has_manifests", "roles"), [(False, ["master", "worker"]), (True, ["master", "master"])])
def test_a_cluster_joins_another_with_any_add_on_of_k3s_but_with_no_manifest_of_the_user(has_manifests, roles):
    assert run(form_two_clusters, has_manifests, seed=1).result == roles


async def upgrade_and_undo(lab, fails):
    if fails:
        crash_after_etcd(NEWER)
    cluster = await Cluster().form(lab, OLDER, has_etcd=True)
    directory = cluster.node.path(MANIFESTS)
    (directory / "shop.yaml").write_text("kind: Service\n")
    await cluster.upgrade(NEWER, code=int(fails))
    assert (directory / "gateway-api-crd.yaml").exists()
    await cluster.kairos("rollout undo --yes")
    assert await cluster.ready_version() == OLDER
    return sorted(each.name for each in directory.iterdir())


@pytest.mark.parametrize("fails", [False, True])
def test_after_an_undo_the_older_k3s_gets_the_users_manifests_but_none_of_the_newer_k3s(fails):
    assert run(upgrade_and_undo, fails, seed=1).result == ["rolebindings.yaml", "shop.yaml", "traefik.yaml"]

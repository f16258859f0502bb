"""As with 0.6.0, machines with a registry mirror are upgraded without images. In virtual time.

tests/offsite/test_kept_release.py has the other case: a site without a registry is not left without images.
"""

import pytest

from kairos_testing.agents import Agent
from kairos_testing.lifecycle.conditions.offline import SOURCE, OfflineK3s
from tests.offsite.test_kept_release import LATEST, OLD, PATCH, imported, start, stick
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.thorough, pytest.mark.timeout(600)]

MIRROR = {"registries": {"mirrors": {"docker.io": {"endpoint": ["https://registry.example"]}}}}
DEFAULT_REGISTRY = {"args": ["--system-default-registry=registry.example"]}


async def upgrade(lab, of_master, of_worker, is_refused):
    cluster = await start(lab)
    for name, settings in (("master", of_master), ("worker", of_worker)):
        node = Agent(await lab.add(name))
        await OfflineK3s().install(node.machine, OLD)
        k3s = {"install": {"version": OLD, "source": SOURCE}, **settings}
        node.configure(cluster.network.cloud_config(role=name, sections={"k3s": k3s}))
        await node.start()
        cluster.nodes.append(node)
        await cluster.wait_until_ready()

    said = await cluster.kairos(*stick(cluster, PATCH, has_images=False), code=int(is_refused))
    if is_refused:
        assert "The images of worker came as a file" in said
        return
    assert "must pull them from a registry" in said
    assert "must pull" not in await cluster.kairos(*stick(cluster, LATEST))
    assert all(f"images of {LATEST}" in imported(each) for each in cluster.nodes)


@pytest.mark.parametrize("settings", [(MIRROR, MIRROR), (DEFAULT_REGISTRY, {})], ids=["mirror", "default registry"])
def test_machines_with_a_registry_are_upgraded_with_a_warning_and_get_images_that_the_source_has(settings):
    run(upgrade, *settings, False, seed=1)


def test_the_mirror_of_one_machine_does_not_count_for_another():
    run(upgrade, MIRROR, {}, True, seed=1)

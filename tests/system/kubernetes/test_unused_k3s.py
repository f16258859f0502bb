"""What a real k3s creates by itself, with all its add-ons, does not count as use of the cluster."""

import sys
from dataclasses import replace

import pytest

from kairos_testing.agents import Network, launch, until
from kairos_testing.kubernetes import K3sRelease, Kubectl
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.real_cluster import TIMEOUT, are_ready, kairos, logs_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1200),
]

DATA = "/var/lib/rancher/k3s"

LIST_USER_OBJECTS = """
import asyncio, pathlib
from kairos_core.kubernetes.user_objects import UserObjects, is_users
from kairos_engine_k3s import K3sEngine

async def main():
    objects = UserObjects(pathlib.Path("/etc/rancher/k3s/k3s.yaml").read_text(), "kairos")
    own = await K3sEngine().add_ons()
    async for resource, metadata in objects.scan():
        if is_users(resource, metadata, own):
            print(resource, metadata["name"], *(each["manager"] for each in metadata.get("managedFields", ())))

asyncio.run(main())
"""


async def test_a_new_k3s_has_no_objects_of_the_user_until_one_is_created(forks):
    release = await distribution_with_addons()
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    sections = replace(release, addons=release.available_addons).sections(elects=False)
    async with Lab(1, forks=forks, containers=True) as lab, logs_on_failure(lab):
        [master] = lab.machines

        async def user_objects():
            return (await master.run(sys.executable, "-c", LIST_USER_OBJECTS, timeout=TIMEOUT)).stdout

        await release.install(master)
        agents = await launch([master], Network.new(1), sections=sections, dns=None)
        await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        kubectl = Kubectl.with_kubeconfig(master, await eventually(lambda: kairos(master, "get-kubeconfig"), TIMEOUT))
        # The archives of images were there before k3s.
        modes = await master.run("stat", "--format=%a", f"{DATA}/agent", f"{DATA}/server")
        assert modes.stdout.split() == ["700", "700"]
        await provide_ingress(release, kubectl)
        found = await user_objects()
        assert not found, found

        await kubectl.run("create", "configmap", "mine", "--namespace=kube-system")
        assert (await user_objects()).split()[:2] == ["configmaps", "mine"]

        master.path(f"{DATA}/server/manifests/shop.yaml").write_text("# no objects yet\n")

        async def finds_manifest():
            if "addons shop" not in await user_objects():
                raise LabError("the user's manifest is not among the user's objects")

        await eventually(finds_manifest, TIMEOUT)

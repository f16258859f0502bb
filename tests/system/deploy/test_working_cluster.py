"""`kairos deploy` succeeds only with a cluster in which pods run, on a real Kubernetes."""

import asyncio
import hashlib
import json
import re
import shutil

import pytest

from kairos_testing.kubernetes.images import BASE_IMAGES, BUSYBOX, PAUSE, base_files, image_archive
from kairos_testing.kubernetes.k3s_release import K3sRelease
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import Lab
from kairos_testing.lab.hosting import Hosting
from kairos_testing.ssh_site import ARCH, new_site

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]


def image_of(release, name):
    found = [each for each in release.own_images if name in each] if isinstance(release, K3sRelease) else []
    if not found:
        pytest.skip(f"not run: this needs a release of k3s with the image of {name}")
    return found[0]


def keep_only_the_pause_image(directory, release):
    """Replace the images in the copy of a release, as a mirror with an incomplete archive has them."""
    for file in (*directory.glob("k3s-airgap-images-*"), *directory.glob("sha256sum-*")):
        file.unlink()
    archive = image_archive(base_files(), {image_of(release, "pause"): BASE_IMAGES[PAUSE]})
    (directory / f"k3s-airgap-images-{ARCH}.tar").write_bytes(archive)
    files = sorted(directory.glob("k3s*"))
    sums = "".join(f"{hashlib.sha256(each.read_bytes()).hexdigest()}  {each.name}\n" for each in files)
    (directory / f"sha256sum-{ARCH}.txt").write_text(sums)


async def ready_dns_pods(site):
    listed = await site.sh("kubectl get pods --namespace=kube-system --selector=k8s-app=kube-dns --output=json")
    statuses = [pod["status"].get("containerStatuses", ()) for pod in json.loads(listed.stdout)["items"]]
    return sum(each["ready"] for containers in statuses for each in containers)


async def test_a_missing_image_of_coredns_fails_the_deployment_until_the_advice_is_followed(site):
    release = await asyncio.to_thread(selected_distribution)
    image = image_of(release, "coredns").removeprefix("docker.io/")
    await site.add("node")
    await site.install_kubernetes(release)
    await asyncio.to_thread(keep_only_the_pause_image, site.mirror / release.version, release)

    failed = await site.sh("kairos deploy node", check=False)

    print(failed.stdout, failed.stderr)
    assert failed.code == 1
    assert f"cannot pull {image}" in failed.stderr
    assert await ready_dns_pods(site) == 0

    await asyncio.to_thread(shutil.copytree, release.directory, site.file("stick"))
    advice = re.search(r"`(.*)`; without internet here, add --from DIRECTORY", failed.stderr)[1]
    print((await site.sh(f"{advice} --from stick --yes")).stdout)
    print((await site.sh("kairos deploy node")).stdout)

    assert await ready_dns_pods(site) == 1


async def test_a_rented_server_a_machine_at_home_and_one_without_ipv6_form_a_working_cluster(archive_for):
    distribution = await asyncio.to_thread(selected_distribution)
    archive = await asyncio.to_thread(archive_for, ARCH)
    async with Lab(systemd=True) as lab:
        hosting = await Hosting.start(lab)
        home = await hosting.add_lan()
        site = await new_site(lab, await home.add("laptop"), archive)
        hardened = await lab.add("hardened", has_ipv6=False)
        await hosting.move(hardened, ipv6=False)
        for machine in (await hosting.add_server("server"), await home.add("home"), hardened):
            await site.adopt(machine)
        await site.install_kubernetes(distribution)

        deployed = await site.sh("kairos deploy server home hardened")

        print(deployed.stdout)
        nodes = re.findall(r"^(\w+) +(\w*Ready) ", deployed.stdout, re.MULTILINE)
        assert sorted(nodes) == [("hardened", "Ready"), ("home", "Ready"), ("server", "Ready")]
        assert await ready_dns_pods(site) >= 1
        tested = await site.sh(f"kairos cluster test --image {BUSYBOX} --timeout 4m", check=False)
        print(tested.stdout)
        assert tested.code == 0, tested.stdout + tested.stderr
        assert "no DNS Service" not in tested.stdout
        if "traefik" in getattr(distribution, "addons", ()):  # k3s installs it after the deployment has ended
            assert "skipped" not in tested.stdout

"""A cluster that 0.5.0 has deployed keeps its choice of plugins, although that version's agents know of none."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kairos_testing.ssh_site import ARCH, TIMEOUT
from tests.system.conftest import build_released_wheels
from tests.system.deploy.test_upgrade_and_return import (
    builds,
    copy_to_laptop,
    install_on_laptop,
    upgrade_to_minimum_version,
)

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(3000)]

UPS = "kairos-job-ups"
OMITTED = {"kairos-discovery-dht", "kairos-net-vpn", "kairos-net-wireguard", "kairos-shares"}


def build_old_archive(directory, libraries):
    """Return an archive of 0.5.0 without OMITTED. It takes a third party's plugin only if that has the same version."""
    packages = directory / "site"
    for wheel in build_released_wheels("ec144f2b", directory).glob("*.whl"):
        if wheel.name.partition("-")[0].replace("_", "-") not in OMITTED:
            shutil.unpack_archive(wheel, packages, "zip")
    for name, text in {
        "kairos_job_ups/__init__.py": "",
        "kairos_job_ups-0.5.0.dist-info/METADATA": f"Name: {UPS}\nVersion: 0.5.0\n",
        "kairos_job_ups-0.5.0.dist-info/entry_points.txt": "[kairos.plugins]\njob_ups = kairos_job_ups\n",
    }.items():
        (packages / name).parent.mkdir(exist_ok=True)
        (packages / name).write_text(text)
    command = [sys.executable, "-S", "-c", "from kairos_app.cli import main; main()", "build-archive", ARCH]
    environment = os.environ | {"PYTHONPATH": f"{packages}:{libraries}"}
    return Path(subprocess.check_output(command, env=environment, cwd=directory, text=True).strip())


async def plugins_of(machine):
    """Return the loaded distributions, after checking that the agent uses the machine's LAN address."""
    kairos = "/opt/kairos/current/bin/kairos"
    status = await machine.run(kairos, "status", "--json", check=False, timeout=TIMEOUT)
    assert json.loads(status.stdout)["me"]["address"] == str(machine.ipv4)
    listed = await machine.run(kairos, "plugins", "list", "--json", timeout=TIMEOUT)
    return {row["distribution"] for row in json.loads(listed.stdout) if row["state"] == "loaded"}


async def test_a_cluster_of_0_5_0_without_the_dht_and_the_vpn_gets_neither_from_a_release(
    site, archive_of_0_8_0, libraries, tmp_path
):
    await install_on_laptop(site, await asyncio.to_thread(build_old_archive, tmp_path, libraries))
    release = await copy_to_laptop(site, site.archive)
    site.publish_fake_k3s()
    first = await site.add("node-1")
    await site.sh("kairos deploy node-1")
    before = await plugins_of(first)
    assert before & {UPS, *OMITTED} == {UPS}

    await upgrade_to_minimum_version(site, archive_of_0_8_0)
    await site.sh(f"kairos upgrade agent {release} --yes")
    assert builds(site) == {site.archive.parent.name}
    chosen = await plugins_of(first)
    assert chosen >= before
    assert not chosen & OMITTED
    await site.sh("kubectl get nodes")

    await install_on_laptop(site, site.archive)
    await site.sh(f"kairos upgrade agent {release} --with-plugin shares --without-plugin images --yes")
    assert await plugins_of(first) == (chosen | {"kairos-shares"}) - {"kairos-images"}
    await site.sh("kairos rollout undo agent --yes")
    assert await plugins_of(first) == chosen

    second = await site.add("node-2")
    added = await site.sh(f"kairos deploy node-2 --release {Path(release).parent}")
    assert f"does not get: {UPS}." in added.stdout
    assert await plugins_of(second) == chosen - {UPS}

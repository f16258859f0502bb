"""No upgrade of Kairos begins while a member has a k3s before 1.31."""

import shutil

import pytest

from kairos_core import __version__
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lifecycle.archives import write_archive
from kairos_testing.ssh_site import ARCH, K3S

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

UNSUPPORTED = "v1.30.14+k3s2"
REFUSAL = f"Kairos supports k3s from 1.31 on, but not {UNSUPPORTED}"


async def test_an_offline_worker_with_an_old_k3s_stops_both_commands(site):
    master = await site.add("master")
    worker = await site.add("worker")
    worker.path("/etc/kairos/own.yaml").write_text("p2p: {role: worker}")
    site.publish_fake_k3s()
    archives = {}
    for name in ("first", "second"):
        built = write_archive(site.lab.directory / name, f"{__version__}-{name}-linux-{ARCH}")
        archives[name] = f"{name}/{built.name}"
        shutil.move(built.parent, site.file(name))
    await site.sh("kairos deploy --release first master worker")

    program = worker.path("/usr/local/bin/k3s")
    program.write_text(program.read_text().replace(K3S, UNSUPPORTED))
    worker.path("/etc/kairos/pin.yaml").write_text(f"k3s: {{install: {{version: {UNSUPPORTED}}}}}")
    await worker.run("systemctl", "restart", "kairos")
    await eventually(lambda: master.run("sh", "-c", f"kairos ledger get fleet-inventory | grep -F {UNSUPPORTED}"), 180)
    await worker.power_off()

    for command in ("deploy --update --release second master", f"upgrade agent {archives['second']} --yes"):
        refused = await site.sh(f"kairos {command}", check=False)
        assert (refused.code, f"worker: {REFUSAL}" in " ".join(refused.stderr.split())) == (1, True), refused.stderr
    assert "-first-" in (await master.run("cat", "/opt/kairos/current/BUILD")).stdout

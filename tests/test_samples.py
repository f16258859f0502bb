"""The samples of output in the manual are what the commands print."""

import asyncio
import shlex

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume
from tests.samples import ROOT, matches, read_samples
from tests.virtual_runs import run

IN_VIRTUAL_TIME = (
    "README.md",
    "docs/tutorial/first-application.md",
    "docs/how-to/backup.md",
    "docs/how-to/upgrade.md",
    "docs/how-to/read-status.md",
    "docs/README.md",
    "docs/how-to/lost-master.md",
)
IN_SYSTEM_TESTS = {
    "docs/how-to/adopt-k3s.md": ["tests/system/deploy/test_adoption.py"],
    "docs/how-to/deploy.md": ["tests/system/deploy/test_deploy.py", "tests/system/kubernetes/test_kubernetes_smoke.py"],
    "docs/how-to/without-internet.md": ["plugins/deploy/tests/test_fetch.py"],
}
"""The samples that need SSH, a server or real pods, and the tests that check them."""

SHOP = "/var/lib/rancher/data/shop"
"""The directory of the tutorial's volume."""

NOTICED = 30.0
"""Seconds after which every machine knows of a change."""


async def type_the_commands(lab, commands):
    """Return the output for each sample, from three machines that lose a worker for a while, and then their master."""
    readme, tutorial, volumes, backups, upgrade, status, troubleshooting, lost_master = commands
    k3s = FakeK3s()
    install_fake_k3s(lab.programs, version="v1.36.3+k3s1")
    laptop = Agent(await lab.add("laptop"))
    cluster = LabFleet(lab, laptop, Network.new(1, operator=True))
    config = cluster.network.cloud_config(vpn={"create": False}, volumes={"restic": RESTIC})  # virtual time has no VPN
    laptop.configure(config)
    laptop.machine.path(KEY_FILE).write_text(cluster.network.operator_key)
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    for number in (1, 2, 3):
        node = Agent(await lab.add(f"node-{number}"))
        node.configure(config)
        await node.start()
        await until([node], lambda seen: seen[0]["me"]["engine"] == "ready", 300, "Kubernetes is ready")
        cluster.nodes.append(node)
    master, shop, worker = cluster.nodes
    shop.machine.path(SHOP).mkdir(parents=True)
    shop.machine.path(f"{SHOP}/visits").write_text("Fri Jan 15 08:00:00 UTC 2027\n" * 40)
    master.machine.path("/run/tmp").mkdir(exist_ok=True)
    await add_fake_volume(master.machine, "shop", shop.name, SHOP)
    await asyncio.sleep(NOTICED)
    await cluster.kairos("volume", "backup", "shop")
    await cluster.kairos("backup", "create")
    await asyncio.sleep(NOTICED)
    printed = [await cluster.kairos(*command) for command in (readme, tutorial, volumes, backups)]
    release = k3s.release(f"{upgrade[2]}.3+k3s1", lab.directory / f"{upgrade[2]}.3+k3s1")
    printed.append(await cluster.kairos(*upgrade, f"--from={release}"))

    await worker.machine.power_off()
    await asyncio.sleep(NOTICED)
    printed.append(await cluster.kairos(*status))
    await worker.machine.power_on()
    await worker.start()
    await asyncio.sleep(NOTICED)

    await master.machine.power_off()
    await asyncio.sleep(NOTICED)
    return [*printed, await cluster.kairos(*troubleshooting, code=1), await cluster.kairos(*lost_master)]


@pytest.mark.simulation
def test_the_status_the_lists_the_doctor_and_the_plans_print_what_the_manual_shows():
    samples = [(page, *sample) for page in IN_VIRTUAL_TIME for sample in read_samples(page)]
    outputs = run(type_the_commands, [shlex.split(command)[1:] for _, command, _ in samples]).result
    outdated = [
        f"update the sample of `{command}` in {page}. The output is:\n{printed}"
        for (page, command, shown), printed in zip(samples, outputs, strict=True)
        if not matches(shown, printed)
    ]
    assert not outdated, "\n".join(outdated)


def test_every_sample_has_a_test():
    pages = (ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("plugins/*/README.md"))
    assert {str(page.relative_to(ROOT)) for page in pages if "\n$ kairos " in page.read_text()} == {
        *IN_VIRTUAL_TIME,
        *IN_SYSTEM_TESTS,
    }
    for page, tests in IN_SYSTEM_TESTS.items():
        assert all(f'"{page}"' in (ROOT / each).read_text() for each in tests)


SHOWN = "NAME    STATE  KAIROS\nnode-1  ready  0.7.0\n…\nBackup 3f9a0c1d is on 10.0.0.11.\n"
PRINTED = "NAME    STATE    KAIROS\nnode-3  ready    0.10.1\nnode-2  offline  0.7.0\nBackup 64aa2395 is on 10.7.8.9.\n"


@pytest.mark.parametrize("in_any_order", [False, True])
@pytest.mark.parametrize(
    ("old", "new"), [("STATE", "STATUS"), ("KAIROS", "KAIROS  PATH"), ("ready", "up"), ("is on", "is at")]
)
def test_a_sample_may_differ_in_its_values_but_not_in_a_column_or_a_message(old, new, in_any_order):
    assert matches(SHOWN, PRINTED, in_any_order=in_any_order)
    assert not matches(SHOWN, PRINTED.replace(old, new), in_any_order=in_any_order)


@pytest.mark.parametrize("in_any_order", [False, True])
def test_a_sample_that_leaves_nothing_out_must_have_every_line(in_any_order):
    assert not matches(SHOWN.replace("…\n", ""), PRINTED, in_any_order=in_any_order)

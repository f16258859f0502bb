"""The advice in the notes on the loss of a machine works, from a laptop."""

import json
import re

import pytest

from kairos_testing.agents import SOCKET
from kairos_testing.lab import Lab
from tests.system.backups.test_restore import form
from tests.system.browser import PHONE, URL, open_browser
from tests.system.failover.test_failover_spreading import doctor, until_notes
from tests.system.real_cluster import KEY, TIMEOUT, kairos

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]


@pytest.mark.remedy("kairos cluster grow")
async def test_the_advice_makes_a_cluster_survive_the_loss_of_any_machine(lab: Lab, tmp_path) -> None:
    cluster = await form(lab, 3)
    laptop = cluster.admin
    await until_notes(laptop, lambda notes: notes.keys() == {"loss-of-only-master"})
    assert json.loads(await kairos(laptop, "status", "--json"))["verdict"]["verdict"] == "ok"
    assert "machine loss" in await kairos(laptop, "doctor", "--api", f"unix://{SOCKET}"), "and its exit code is 0"
    assert "the cluster:\n  note   machine loss: if node-1 is lost" in await doctor(laptop, "--all")
    await until_notes(laptop, lambda notes: notes.keys() == {"loss-of-only-master"}, "node-1")
    await until_notes(laptop, is_ok, "node-2")
    laptop.path("/run/tmp/off.yaml").write_text("p2p: {failover: {enable: false}}")
    await laptop.run("kairos", "apply", "/run/tmp/off.yaml", "--yes", env=KEY, timeout=TIMEOUT)
    notes = await until_notes(laptop, lambda notes: "failover-off" in notes)
    await check_dashboard(laptop, tmp_path)

    [(settings, name)] = re.findall(r"`(.*)` as (\S+)\.", notes["failover-off"]["remedy"])
    laptop.path(f"/run/tmp/{name}").write_text(settings)
    [command] = notes["failover-off"]["commands"]
    await laptop.run("sh", "-ec", f"cd /run/tmp; {command} --yes", env=KEY, timeout=TIMEOUT)
    await until_notes(laptop, lambda notes: notes.keys() == {"loss-of-only-master"})

    await kairos(laptop, *notes["loss-of-only-master"]["commands"][-1].split()[1:], "--yes")
    await until_notes(laptop, is_ok)


def is_ok(notes):
    return [each["verdict"] for each in notes.values()] == ["ok"]


async def check_dashboard(laptop, directory):
    async with open_browser(laptop, directory) as operator:
        await operator.page.goto(URL)
        await operator.sees("If node-1 is lost, the Kubernetes API stops", "#losses")
        await operator.sees("^kairos cluster grow --masters 3$", "#losses button")
        await operator.inspect("losses")
        await operator.inspect("losses-phone", "dark", PHONE)
        await operator.click("node-1")
        await operator.sees("it is the only master", "#dialog .losses")
        await operator.inspect("losses-of-a-machine")

"""A purge while the agent hangs, and holds the locks of its state directory and its ledger."""

import os
import signal

import pytest

from kairos_testing.fleets import LabFleet

pytestmark = [pytest.mark.system, pytest.mark.thorough]


async def test_the_only_master_is_kept_while_its_agent_hangs(lab):
    fleet = await LabFleet.create(lab)
    for name in ("master", "worker"):
        await (await fleet.add(name)).start()
        await fleet.wait_until_ready()
    master = fleet.nodes[0]
    pid = await master.process.pid()
    os.kill(pid, signal.SIGSTOP)
    try:
        done = await master.machine.run("kairos", "uninstall", "--purge", "--yes", check=False, timeout=90)
    finally:
        os.kill(pid, signal.SIGCONT)
    assert done.code == 1
    assert "its saved state says: master is the only master" in done.stderr
    await fleet.wait_until_ready()

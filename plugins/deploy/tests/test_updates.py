"""How `kairos deploy` follows an updated machine, and the replacement of a dead one."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from kairos_deploy import processes, readiness, updates
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import Connection

from tests.virtual_clock import virtual_clock

RESTARTING = "restarting with its new configuration"


def status(engine: str = "ready", *, restart_on: str = "", **fields: object) -> AgentStatus:
    me = {"peer": "me", "name": "pi", "role": "master", "engine": engine, "message": "", "alive": True, "kind": "node"}
    activity = {"kind": "restart", "title": "", "machines": [restart_on], "message": RESTARTING}
    document = {"me": me, "phase": engine, "cluster_id": "one", "machines": [me], "activities": [activity], **fields}
    return AgentStatus.parse(json.dumps(document))


class Scripted(Machine):
    """A machine whose agent reports these statuses in turn, and then stays at the last one."""

    def __init__(self, *statuses: AgentStatus) -> None:
        super().__init__(Connection("pi", Path("pi")), 2)
        self.left = list(statuses)

    async def refresh_status(self) -> None:
        self.status = self.left.pop(0) if self.left else self.status


async def test_an_update_does_not_take_an_early_ready_for_its_result(capsys):
    machine = Scripted(*[status(is_engine_settled=False)] * 20, status("starting"), status(is_engine_settled=True))
    with virtual_clock():
        await updates.wait_for_restart(machine, None, 900)
    assert machine.left == []
    assert "ready (master)" not in capsys.readouterr().out


async def test_an_update_fails_if_a_master_never_gets_its_turn():
    with virtual_clock(), pytest.raises(DeployError, match=RESTARTING):
        await updates.wait_for_restart(Scripted(status(restart_on="me")), None, 900)


@pytest.mark.parametrize(("subject", "found"), [("pi", "unknown flag"), ("another", "")])
async def test_a_rejection_is_found_behind_a_worse_problem_but_only_the_machines_own(subject, found):
    worst = {"check": "network", "verdict": "wrong", "message": "a machine does not answer", "remedy": ""}
    rejection = {**worst, "check": "arguments", "message": "unknown flag", "code": "arguments-rejected"}

    async def step(*_, **__):
        return [("findings", json.dumps([worst, {**rejection, "subject": subject}]))]

    machine = Scripted(status(verdict=worst))
    machine.ssh = SimpleNamespace(step=step)
    await machine.refresh_status()
    assert await updates.find_rejection(machine) == found


_REPLACE = """
import sys, time, os
print("the plan", "pi: restoring", sep="\\n", file=sys.stderr, flush=True)
while not os.path.exists(sys.argv[1]):
    time.sleep(0.01)
print("{}")
sys.exit("Error: not restored: default/shop")
"""


async def test_a_replacement_shows_its_progress_before_it_ends_and_its_error_once(monkeypatch, tmp_path):
    monkeypatch.setattr(processes, "KAIROS", (sys.executable, "-c", _REPLACE))
    said = []
    machine = SimpleNamespace(say=lambda line: (said.append(line), (tmp_path / "seen").touch()))
    with pytest.raises(DeployError, match=r"^not restored: default/shop$"):
        await readiness._replace(machine, "pi", [str(tmp_path / "seen")], "the plan\n")
    assert said == ["restoring"]

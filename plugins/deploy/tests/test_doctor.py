"""A deployment reports the doctor's findings before it installs anything."""

import json
from pathlib import Path

import pytest
from kairos_deploy.machine import Machine
from kairos_deploy.preflight import examine_machines, parse_problems
from kairos_deploy.ssh import Connection


class Examined(Connection):
    """A login to a machine on which these checks fail."""

    def __init__(self, *checks: str) -> None:
        super().__init__("node", Path("node"))
        self.checks = list(checks)

    async def step(self, *call: str, timeout: float = 0) -> list[tuple[str, str]]:
        if call[0] == "open_firewall":
            self.checks.remove(call[1].removeprefix("fix "))
        found = [{"check": each, "verdict": "wrong", "message": each, "remedy": f"fix {each}"} for each in self.checks]
        return [("findings", json.dumps(found))]


@pytest.mark.parametrize(
    ("checks", "may_open", "left", "error"),
    [
        (["MTU"], False, ["MTU"], ""),
        (["firewall"], False, ["firewall"], "--open-firewall, or run there as root: fix firewall"),
        (["firewall"], True, [], ""),
        (["firewall", "cgroup v1"], True, ["firewall", "cgroup v1"], "v1.34; otherwise fix cgroup v1"),
    ],
)
async def test_a_firewall_is_opened_only_on_request_and_if_nothing_else_is_wrong(checks, may_open, left, error) -> None:
    login = Examined(*checks)
    errors = await examine_machines([Machine(login, 4)], [], open_firewall=may_open)
    assert [str(each).endswith(error) for each in errors.values()] == ([True] if error else [])
    assert login.checks == left


@pytest.mark.parametrize("text", ["", "1", "[1]", '[{"verdict": "wrong"}]', "[" * 100_000], ids=range(5))
def test_invalid_findings_are_ignored(text: str) -> None:
    assert parse_problems(text) == []

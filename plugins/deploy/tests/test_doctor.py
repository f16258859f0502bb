"""A deployment reports the doctor's findings before it installs anything."""

import json
from pathlib import Path

import pytest
from kairos_deploy.machine import Machine
from kairos_deploy.preflight import PREDICTIVE_NOTES, examine_machines, parse_problems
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


class Noted(Connection):
    """A login to a machine whose doctor has one note."""

    def __init__(self, check: str, code: str) -> None:
        super().__init__("node", Path("node"))
        self.note = {"check": check, "verdict": "note", "code": code, "message": "it may fail", "remedy": "free space"}

    async def step(self, *call: str, timeout: float = 0) -> list[tuple[str, str]]:
        assert call[0].startswith("examine")
        return [("findings", json.dumps([self.note]))]


@pytest.mark.parametrize(
    ("check", "code", "is_shown"),
    [
        ("SELinux", "selinux-policy-missing", True),
        ("default route", "no-service-route", True),
        ("firewall", "firewall-unclear", True),  # its remedy is no command that --open-firewall could run
        ("embedded registry", "k3s-registry-unused", False),
    ],
)
async def test_a_note_that_predicts_a_failure_is_a_warning_and_stops_nothing(check, code, is_shown, capsys) -> None:
    assert not await examine_machines([Machine(Noted(check, code), 4)], [], open_firewall=True)
    assert capsys.readouterr().out == ("node  warning: it may fail. To fix it: free space\n" if is_shown else "")


def test_each_predictive_note_is_a_documented_finding() -> None:
    reference = (Path(__file__).parents[3] / "docs/reference/findings.md").read_text()
    assert [code for code in PREDICTIVE_NOTES if f"| `{code}` |" not in reference] == []


@pytest.mark.parametrize("text", ["", "1", "[1]", '[{"verdict": "wrong"}]', "[" * 100_000], ids=range(5))
def test_invalid_findings_are_ignored(text: str) -> None:
    assert parse_problems(text) == []

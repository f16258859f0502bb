"""The choice of masters and spares, and the offer to add masters. tests/system/deploy has real machines."""

from __future__ import annotations

import io
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.deploy_command import deploy
from kairos_deploy.facts import Facts
from kairos_deploy.growth import advise, remember
from kairos_deploy.machine import Machine
from kairos_deploy.masters import Masters
from kairos_deploy.own_settings import OwnSettings
from kairos_deploy.processes import DeployError
from kairos_deploy.role_file import ROLE_FILE
from kairos_deploy.ssh import Connection

from kairos_app.cli import kairos
from kairos_app.install.machine_steps import Report
from kairos_testing.agents import Network

TOKEN = Network.new(3).token
SSD = [("memory-kb", "3884000"), ("writes", "50 15 50 5")]
CARD = [*SSD, ("medium", "sd-card")]
LAN = ("route", "0000000A/00FFFFFF")


class Measured(Connection):
    """A connection to a machine with this hardware. With None, the connection is lost."""

    def __init__(self, name: str, hardware: Report | None) -> None:
        super().__init__(name, None)
        self.server_address = "10.0.0.11"
        self._hardware = hardware

    async def step(self, *call: str, timeout: float = 0) -> Report:
        if self._hardware is None:
            raise DeployError("ssh did not finish within 20 s")
        return self._hardware


def machine(name: str, hardware: Report | None = SSD, text: str = "", file: str = "own.yaml") -> Machine:
    made = Machine(Measured(name, hardware), 1)
    made.facts = Facts([LAN, ("file", f"/etc/kairos/{file}"), *(("line", line) for line in text.splitlines())])
    return made


def config(more: str = "", path: Path = Path("kairos.yaml")) -> ConfigFile:
    return ConfigFile.parse(path, f"p2p:\n  network_token: {TOKEN}\n  {more}")


async def recommend(*machines: Machine, is_automatic: bool = True, nodes: int = 0) -> tuple[int, list[str]]:
    """Return the number of masters, and the machines that are kept out of the election."""
    masters = Masters(machines, is_automatic=is_automatic)
    count = await masters.recommend("k3s", nodes or len(machines), may_ask=True)
    return count, workers(masters, *machines)


def workers(masters: Masters, *machines: Machine) -> list[str]:
    return [each.name for each in machines if "role: worker" in masters.files_for(each).get(ROLE_FILE, "")]


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(("answer", "result"), [("\n", (3, ["d"])), ("n\n", (1, []))])
async def test_enter_accepts_three_masters(answer: str, result: object, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = Terminal()
    monkeypatch.setattr(sys, "stdin", Terminal(answer))
    monkeypatch.setattr(sys, "stderr", shown)
    assert await recommend(*map(machine, "abc"), machine("d", CARD), is_automatic=False) == result
    assert shown.getvalue().startswith("Masters: a, b, c.\nOnly workers:\n  d: its disk is an SD card")


async def test_yes_on_a_terminal_asks_nothing_and_takes_one_master(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", Terminal())
    monkeypatch.setattr(sys, "stderr", Terminal())
    assert await Masters(list(map(machine, "abc")), is_automatic=False).recommend("k3s", 3, may_ask=False) == 1


async def test_a_script_without_the_option_gets_one_master_and_a_note(capsys) -> None:
    assert await recommend(*map(machine, "abc"), machine("d", CARD), is_automatic=False) == (1, [])
    assert "add --masters auto" in capsys.readouterr().out


@pytest.mark.parametrize(("names", "spares"), [("abc", 0), ("abcd", 1), ("abcde", 2), ("abcdefg", 2)])
async def test_the_plan_names_every_machine_that_may_get_the_keys(names: str, spares: int, capsys) -> None:
    assert await recommend(*map(machine, names)) == (3, [])
    said = capsys.readouterr().out
    assert ", ".join(names) in said
    assert f"Spares: {spares} more" in said if spares else "Spares" not in said


async def test_two_machines_get_one_master(capsys) -> None:
    assert await recommend(machine("a"), machine("b")) == (1, [])
    assert "two masters stop if either one fails" in capsys.readouterr().out


async def test_fewer_planned_nodes_than_masters_give_one_master() -> None:
    assert await recommend(*map(machine, "abc"), nodes=2) == (1, [])


async def test_each_unfit_machine_is_named_with_its_reason(capsys) -> None:
    small = [("memory-kb", "1890000"), SSD[1]]
    assert await recommend(machine("a"), machine("b", small), machine("c", CARD), machine("d", None)) == (1, [])
    assert capsys.readouterr().out.splitlines()[1:4] == [
        "  b: it has 1.8 GB of memory, and needs 4 GB",
        "  c: its disk is an SD card, and etcd needs an SSD",
        "  d: its memory could not be measured; its disk could not be measured",
    ]


async def test_the_masters_are_at_one_site_even_if_another_has_more_machines(capsys) -> None:
    home = [machine(name, SSD, f"p2p: {{site: {site}}}") for name, site in zip("abc", ("home", "Home", "home"))]  # noqa: B905
    shop = [machine(name, CARD if name in "de" else SSD, 'p2p: {site: "shop\\e[2J"}') for name in "defg"]
    assert await recommend(*shop, *home) == (3, list("defg"))
    assert await recommend(*shop, *home[:2]) == (1, [])
    assert "f: it is at the site shop\\x1b[2j" in capsys.readouterr().out


async def test_machines_in_different_networks_get_a_warning(capsys) -> None:
    machines = list(map(machine, "abc"))
    await recommend(*machines)
    assert "not in one local network" not in capsys.readouterr().out
    machines[2].facts = Facts([("route", "0001A8C0/00FFFFFF")])
    await recommend(*machines)
    assert "not in one local network" in capsys.readouterr().out


@pytest.mark.parametrize("text", ["role: master", "auto: {enable: false}", "auto: {ha: {master_nodes: 4}}"])
async def test_masters_that_the_machines_own_files_choose_are_respected(text: str) -> None:
    assert await recommend(*map(machine, "abc"), machine("d", CARD, f"p2p: {{{text}}}")) == (1, [])


async def test_a_role_in_a_machines_own_file_is_neither_counted_nor_replaced() -> None:
    none = machine("d", SSD, "p2p: {role: none}")
    assert await recommend(*map(machine, "ab"), none) == (1, [])
    assert await recommend(*map(machine, "abc"), none) == (3, [])


async def test_an_erased_machine_loses_the_role_of_its_earlier_cluster() -> None:
    machines = [*map(machine, "abc"), machine("d", CARD)]
    earlier = Masters(machines, is_automatic=True)
    await earlier.recommend("k3s", 4, may_ask=False)
    text = earlier.files_for(machines[3])[ROLE_FILE]
    erased = machine("d", SSD, text, ROLE_FILE)
    assert await recommend(*machines[:2], erased) == (3, [])
    assert OwnSettings.parse([Masters([erased], is_automatic=False).files_for(erased)[ROLE_FILE]]).role == ""
    erased.facts = Facts([*erased.facts.report, ("has", "service")])
    assert Masters([erased], is_automatic=False).files_for(erased) == {}


@pytest.mark.parametrize(
    ("setting", "excluded", "warning"),
    [
        ("", ["e"], ""),
        ("auto: {ha: {master_nodes: 1}}", ["e"], "has two masters"),
        ("auto: {ha: {master_nodes: 2}}", ["e"], ""),
        ("auto: {ha: {master_nodes: 4}}", [], "e: its disk is an SD card"),
        ("auto: {ha: {master_nodes: 4, external_db: 'postgres://db'}}", [], ""),
    ],
)
async def test_a_file_keeps_its_number_of_masters(setting: str, excluded: list[str], warning: str, capsys) -> None:
    machines = [*map(machine, "abcd"), machine("e", CARD)]
    masters = Masters(machines, is_automatic=False)
    await masters.plan(config(setting))
    said = capsys.readouterr()
    assert workers(masters, *machines) == excluded
    assert (warning in said.err, bool(said.err), "Spares" in said.out) == (True, bool(warning), False)


@pytest.mark.parametrize(
    ("text", "directory"),
    [
        ("k3s: {args: [--data-dir=/ssd/k3s]}", "/ssd/k3s"),
        ("k3s: {args: [-d, /ssd/k3s]}", "/ssd/k3s"),
        ("k3s: {args: 7}", "/var/lib/rancher/k3s/server/db"),
        ("k3s: [", "/var/lib/rancher/k3s/server/db"),
    ],
)
def test_the_disk_is_measured_where_the_engine_keeps_its_data(text: str, directory: str) -> None:
    assert OwnSettings.parse([text]).etcd_directory("k3s") == directory


def test_only_deploy_accepts_auto_and_numbers_keep_their_range() -> None:
    for given, value in (("auto", "auto"), ("3", 3)):
        assert deploy.make_context("deploy", ["node", f"--masters={given}"]).params["masters"] == value
    for given in ("0", "10", "many"):
        with pytest.raises(click.BadParameter):
            deploy.make_context("deploy", ["node", f"--masters={given}"])
    assert CliRunner().invoke(kairos, ["init", "--masters=auto"]).exit_code == 2


def advice(obstacles: dict[str, str], masters: str = "A", **changes: dict[str, object]) -> str:
    """Return the advice for the machines a to d, whose peer ids are A to D."""
    rows = [
        {"peer": name.upper(), "name": name, "role": "worker", "site": "", "alive": True} | changes.get(name, {})
        for name in "abcd"
    ]
    return "\n".join(advise({"master_peers": list(masters), "machines": rows}, obstacles, "kairos {}".format))


ALL_FIT = dict.fromkeys("ABCD", "")


def test_only_fit_online_workers_at_the_masters_site_are_offered_as_masters() -> None:
    for text in (
        advice(ALL_FIT | {"B": "slow"}),
        advice(ALL_FIT, b={"site": "x"}),
        advice(ALL_FIT, b={"alive": False}),
    ):
        assert text.endswith(": kairos cluster grow --masters=3 c d")


def test_an_ambiguous_or_hostile_name_cannot_change_the_offered_command() -> None:
    assert advice(ALL_FIT, b={"name": "d"}, c={"name": "c; reboot"}).endswith("--masters=3 B 'c; reboot'")


def test_an_unfit_master_is_moved_before_masters_are_added() -> None:
    assert "kairos cluster move-master b && kairos cluster grow --masters=3 c d" in advice(ALL_FIT | {"A": "slow"})


def test_a_cluster_that_cannot_grow_is_told_why() -> None:
    assert advice(ALL_FIT | {"A": "slow", "B": "small"}).splitlines()[1:] == ["  a: slow", "  b: small"]
    assert advice({"D": ""}).endswith("with all of them, and with --masters auto.")


def test_there_is_no_advice_for_several_masters_or_two_machines() -> None:
    assert advice(ALL_FIT, "ABC") == advice(ALL_FIT, c={"alive": False}, d={"role": "none"}) == ""
    assert list(advise({}, ALL_FIT, str)) == []


@pytest.mark.parametrize("damage", ["", "[1]", "{", '{"A": 1}'])
def test_measurements_are_remembered_and_a_damaged_record_is_replaced(tmp_path: Path, damage: str) -> None:
    file = config(path=tmp_path / "kairos.yaml")
    (tmp_path / ".kairos.yaml.machines").write_text(damage)
    remember(file, {"B": "slow", "C": ""})
    assert remember(file, {"B": ""}) == {"B": "", "C": ""}

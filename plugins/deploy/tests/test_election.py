"""Only the machines that suit best stand in the election, and machines below the minimum get a warning."""

from __future__ import annotations

from pathlib import Path

import pytest
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import Facts
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.masters import Masters
from kairos_deploy.processes import DeployError
from kairos_deploy.role_file import ANY_ROLE, ROLE_FILE, ROLE_PATH, WORKER_UNTIL_ELECTION
from kairos_deploy.ssh import Connection

from kairos_app.install.machine_steps import Report
from kairos_testing.agents import Network

TOKEN = Network.new(3).token
THREE_MASTERS = "auto: {ha: {master_nodes: 2}}"


def hardware(memory_mb: int, *, cores: int = 4, sync_ms: int = 2, medium: str = "") -> Report:
    sizes = [("memory-kb", str(memory_mb << 10)), ("cores", str(cores))]
    return [*sizes, ("writes", f"10 {sync_ms} 10 0"), ("medium", medium)]


PI = hardware(906, medium="sd-card")
NUC = hardware(7800)


class Host(Connection):
    """Reports its hardware, and records each role that it is given. Without a report, the connection is lost."""

    def __init__(self, name: str, report: Report | None) -> None:
        super().__init__(name, None)
        self.server_address = "127.0.0.1"
        self.report = report
        self.roles: list[str] = []

    async def step(self, *call: str, timeout: float = 0) -> Report:
        if self.report is None:
            raise DeployError("ssh did not finish within 20 s")
        if call[0] == "set_role":
            self.roles.append(call[2])
        return self.report


def machine(name: str, report: Report | None, text: str = "", path: str = "/etc/kairos/own.yaml") -> Machine:
    made = Machine(Host(name, report), 1)
    made.facts = Facts([("file", path), *(("line", line) for line in text.splitlines())])
    return made


def installed(name: str, report: Report, *, is_excluded: bool = False, **status: str) -> Machine:
    made = machine(name, report, WORKER_UNTIL_ELECTION if is_excluded else ANY_ROLE, ROLE_PATH)
    made.facts = Facts([*made.facts.report, ("has", "service"), ("election", "network.json")])
    made.status = AgentStatus(**status)
    return made


def lettered(*reports: Report | None) -> list[Machine]:
    return [machine(name, report) for name, report in zip("abcdef", reports, strict=False)]


async def planned(machines: list[Machine], setting: str = "") -> Masters:
    config = ConfigFile.parse(Path("kairos.yaml"), f"p2p:\n  network_token: {TOKEN}\n  {setting}")
    masters = Masters(machines, is_automatic=False)
    await masters.plan(config)
    await masters.measure(machines, config.summary.engine, config)
    masters.warn_of_small_machines(config)
    return masters


async def standing(machines: list[Machine], setting: str = "") -> str:
    """Return the names of the machines that get no worker's role."""
    masters = await planned(machines, setting)
    return "".join(each.name for each in machines if "role: worker" not in masters.files_for(each).get(ROLE_FILE, ""))


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ([PI, NUC], "b"),
        ([PI, NUC, PI, hardware(7650), hardware(3790)], "bd"),
        ([PI, hardware(971, medium="sd-card"), hardware(870, medium="sd-card")], "abc"),
        ([hardware(3320), hardware(3790)], "ab"),
        ([NUC, hardware(15800)], "b"),
        ([hardware(420), hardware(906)], "b"),
        ([hardware(3790), hardware(7800, medium="sd-card")], "b"),
        ([hardware(7900, medium="sd-card", cores=8), NUC], "b"),
        ([hardware(7800, sync_ms=80), NUC], "b"),
        ([hardware(7800, sync_ms=9), hardware(7800, sync_ms=14)], "ab"),
        ([hardware(7800, cores=2), NUC], "b"),
        ([hardware(7800, cores=1), hardware(3790)], "b"),
        ([NUC[:1], NUC], "ab"),
        ([None, NUC], "b"),
        ([None, PI], "ab"),
        ([None, None], "ab"),
    ],
)
async def test_the_only_master_is_chosen_by_memory_then_disk_and_cores(reports: list[Report], expected: str) -> None:
    assert await standing(lettered(*reports)) == expected


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ([3790, 7800, 3790, 7800, 15800], "bde"),
        ([7800, 7800, 7800, 15800], "abd"),  # an election among all four could leave the best one out
        ([7800, 7700, 3790, 7800, 7900], "abde"),
        ([906, 1850, 906, 7800, 1850], "bde"),
        ([906, 906, 906, 906], "abcd"),
        ([906, 7800], "ab"),
    ],
)
async def test_three_masters_are_the_three_best_machines(sizes: list[int], expected: str) -> None:
    assert await standing(lettered(*map(hardware, sizes)), THREE_MASTERS) == expected


async def test_the_plan_names_the_best_machines(capsys) -> None:
    await planned(lettered(PI, NUC))
    assert capsys.readouterr().out == "Master: b. The choice is by memory, then disk and cores.\n"
    await Masters(lettered(hardware(3790), NUC, NUC, NUC), is_automatic=True).recommend("k3s", 4, may_ask=False)
    assert capsys.readouterr().out.startswith("Masters: b, c, d. The choice is by memory")


@pytest.mark.parametrize(
    ("small", "large", "excluded"),
    [
        ("p2p: {role: master}", "", []),
        ("p2p: {auto: {ha: {master_nodes: 2}}}", "", []),
        ("", "p2p: {role: worker}", []),
        ("", "p2p: {role: none}", []),
        ("", "{k3s: {enabled: false}, k3s-agent: {enabled: false}}", []),
        ("p2p: {role: none}", "", []),
        ("p2p: {site: shop}", "p2p: {site: home}", ["small"]),
    ],
)
async def test_the_machines_own_files_win(small: str, large: str, excluded: list[str]) -> None:
    masters = await planned([machine("small", PI, small), machine("large", NUC, large)])
    assert [each.name for each in masters.election.excluded] == excluded


async def test_the_next_best_machine_stands_in_place_of_a_failed_one() -> None:
    pi, medium, nuc = machines = lettered(PI, hardware(3790), NUC)
    election = (await planned(machines)).election
    await election.continue_without([pi], 2)
    await election.continue_without([nuc], 3)
    assert election.excluded == [pi, medium]
    await election.continue_without([nuc], 2)
    assert (pi.ssh.roles, medium.ssh.roles) == ([], [""])
    await election.continue_without([nuc, medium], 1)
    assert (pi.ssh.roles, medium.ssh.roles) == ([""], [""])


async def test_the_role_is_removed_only_after_the_election_and_a_failure_is_a_warning(capsys) -> None:
    joined, waiting, lost, _ = machines = lettered(PI, PI, PI, NUC)
    election = (await planned(machines)).election
    joined.status = lost.status = AgentStatus(peer="peer", cluster_id="one")
    lost.ssh.report = None
    assert await election.finish() == [joined]
    assert (joined.ssh.roles, waiting.ssh.roles) == ([""], [])
    assert "run this command again" in capsys.readouterr().out


async def test_a_second_run_before_the_election_chooses_among_its_own_machines() -> None:
    pi = installed("pi", PI, is_excluded=True, peer="pi")
    await (await planned([pi, machine("nuc", NUC)])).election.update_installed()
    assert pi.ssh.roles == []
    await (await planned([pi, machine("other", PI)])).election.update_installed()
    assert pi.ssh.roles == [""]

    first = installed("first", PI, peer="first")
    await (await planned([first, machine("nuc", NUC)])).election.update_installed()
    assert first.ssh.roles == [WORKER_UNTIL_ELECTION]


async def test_a_machine_that_may_be_a_master_never_gets_a_role() -> None:
    stopped = installed("stopped", PI)
    master = installed("master", PI, peer="master", cluster_id="one")
    await (await planned([stopped, master, machine("nuc", NUC)])).election.update_installed()
    assert stopped.ssh.roles == master.ssh.roles == []


async def test_a_run_in_an_existing_cluster_removes_the_role_that_an_interrupted_one_has_left() -> None:
    worker = installed("worker", PI, is_excluded=True, peer="worker", cluster_id="one")
    erased = machine("erased", PI, WORKER_UNTIL_ELECTION, ROLE_PATH)
    masters = Masters([worker, erased], is_automatic=False)
    await masters.election.update_installed()
    assert (worker.ssh.roles, masters.files_for(erased)) == ([""], {ROLE_FILE: ANY_ROLE})


@pytest.mark.parametrize(
    ("engine", "reports", "warnings"),
    [
        ("k3s", [PI, NUC], []),
        ("k3s", [hardware(1854), None], []),  # a Raspberry Pi 4 with 2 GB
        ("k3s", [PI], ["a may be too small: it has 906 MB of memory, and k3s needs 2 GB for a master."]),
        ("k3s", [hardware(3790, cores=1)], ["a may be too small: it has 1 core, and k3s needs 2 cores for a master."]),
        (
            "k3s",
            [NUC, hardware(420)],
            ["b may be too small: it has 420 MB of memory, and k3s needs 512 MB for a worker."],
        ),
        ("k0s", [PI, hardware(470, cores=1)], []),
        ("kubeadm", [PI, NUC], ["a may be too small: it has 906 MB of memory, and kubeadm needs 2 GB for a worker."]),
    ],
)
async def test_a_machine_below_the_minimum_of_its_role_gets_a_warning(
    engine: str, reports: list[Report], warnings: list[str], capsys
) -> None:
    await planned(lettered(*reports), f"plugins: {{engine: {engine}}}")
    assert capsys.readouterr().err.splitlines() == [f"Warning: {each}" for each in warnings]


async def test_a_small_master_of_the_users_choice_gets_a_warning_and_an_installed_machine_gets_none(capsys) -> None:
    await planned([machine("a", PI, "p2p: {role: master}"), machine("b", PI), installed("c", hardware(300))])
    assert [line.split()[1] for line in capsys.readouterr().err.splitlines()] == ["a"]

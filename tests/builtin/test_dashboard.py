"""The dashboard's files: complete, served with a strict content security policy, and reachable by a link."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import click
import pytest

import kairos_app.builtin.dashboard.routes
from kairos_app.api.schema import machine_document
from kairos_app.builtin.dashboard.overview import overview
from kairos_app.cli.diagnosis.status_text import format_machines
from kairos_app.health.summary import MachineState
from kairos_core import Finding, Role, Severity
from kairos_core.model import Command, Remedy
from kairos_testing.control import FakeControl, fake_machine
from kairos_testing.jobs import FakeJobHost
from kairos_testing.served import ServedNode

WEB = Path(kairos_app.builtin.dashboard.routes.__file__).with_name("web")
VISIT = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document", "Sec-Fetch-Mode": "navigate"}


def test_the_dashboard_has_a_strict_content_security_policy(agent: ServedNode) -> None:
    answer = agent.ask("GET", "/")
    assert answer.status == 200
    assert answer.headers["content-type"].startswith("text/html")
    policy = answer.headers["content-security-policy"]
    assert policy.startswith("default-src 'none'; ")
    assert "unsafe" not in policy
    assert "http" not in policy


@pytest.mark.parametrize("file", sorted(WEB.iterdir()), ids=lambda file: file.name)
def test_every_dashboard_file_refers_only_to_existing_local_files(agent: ServedNode, file: Path) -> None:
    text = file.read_text()
    named = re.findall(r"""(?:from|src=|href=) ?"(?:\./)?([a-z-]+\.(?:js|css))\"""", text)
    assert all((WEB / name).is_file() for name in named)
    assert not re.search(r"""(src|href)=["']?(https?:)?//""", text), "nothing from elsewhere"
    assert "innerHTML" not in text, "names of machines are text"
    if file.suffix == ".html":
        assert not re.search(r"<script>|<style>| style=| on[a-z]+=", text), "the policy refuses inline code"
    answer = agent.ask("GET", "/" if file.name == "index.html" else f"/{file.name}")
    assert answer.body == file.read_bytes()


def test_a_link_on_another_site_can_open_only_the_dashboard(agent: ServedNode) -> None:
    assert agent.ask("GET", "/", headers=VISIT, tcp=True).status == 200
    for method, path in (("GET", "/api/v1/status"), ("POST", "/"), ("GET", "/main.js")):
        assert agent.ask(method, path, headers=VISIT, tcp=True).status == 403
    assert agent.ask("GET", "/", headers={**VISIT, "Sec-Fetch-Dest": "iframe"}, tcp=True).status == 403


def test_the_dashboard_is_smaller_than_200_kb() -> None:
    assert sum(file.stat().st_size for file in WEB.iterdir()) < 200_000


def test_the_dashboards_ready_count_omits_removed_machines_and_workers_without_a_master() -> None:
    control, states = FakeControl(), (MachineState.SILENT, MachineState.NO_MASTER, MachineState.REMOVED)
    machines = tuple(replace(fake_machine(number), state=state) for number, state in enumerate(states, 1))
    control.node = replace(control.node, machines=machines)
    counts = overview(control)["counts"]
    assert [counts[name] for name in ("engines", "ready", "no_master", "silent")] == [2, 0, 1, 1]


@pytest.mark.parametrize("role", [Role.CLUSTER_INIT, Role.HA, Role.WORKER])
@pytest.mark.parametrize("state", MachineState)
def test_the_dashboard_and_the_command_line_use_the_same_words(state: MachineState, role: Role) -> None:
    control, machine = FakeControl(), replace(fake_machine(1, role), state=state)
    control.node = replace(control.node, machines=(machine,))
    shown, document = overview(control)["machines"][str(machine.peer)], machine_document(machine)
    row = click.unstyle(format_machines({"me": document, "machines": [document]})).splitlines()[1].split()
    assert row[1:3] == [shown["words"]["role"], shown["words"]["state"]]
    assert not {"silent", "idle", "master/clusterinit", "master/ha"} & set(row)
    assert (shown["role"], shown["state"]) == (role.value, state.value), "JSON keeps its values"


RESTORE = Remedy("restart it; if it is permanently lost: ", Command("kairos restore"))


@pytest.mark.parametrize(
    ("states", "remedy", "check", "offered"),
    [
        (["ready"], "", "network", {"backup", "upgrade"}),
        (["starting"], "", "network", set()),
        (["silent"], RESTORE, "network", {"restore"}),
        (
            ["silent", "ready"],
            RESTORE,
            "network",
            {"backup", "upgrade"},
        ),
        (["unknown"], RESTORE, "cable", set()),
    ],
    ids=["healthy", "starting", "master lost", "another master serves", "this machine is cut off"],
)
def test_the_dashboard_offers_a_restore_only_without_a_master(states, remedy, check, offered) -> None:
    control = FakeControl()
    masters = [replace(fake_machine(n, Role.HA), state=MachineState(state)) for n, state in enumerate(states, 1)]
    control.node = replace(control.node, machines=tuple(masters), verdict=Finding(check, Severity.WRONG, "a problem"))
    control.doctor = lambda: [Finding("first master", Severity.WRONG, "node-1 does not answer", remedy)]
    assert {name for name, is_offered in overview(control)["offers"].items() if is_offered} == offered


@pytest.mark.parametrize(("namesakes", "is_offered"), [(0, False), (1, True), (2, False)])
def test_a_replacement_is_offered_for_an_offline_machine_with_one_online_namesake(namesakes, is_offered) -> None:
    control, dead = FakeControl(), replace(fake_machine(1, alive=False), state=MachineState.SILENT)
    online = [fake_machine(2 + number, name=dead.name) for number in range(namesakes)]
    control.node = replace(control.node, machines=(dead, *online, fake_machine(9)))
    found = {peer: each["successor"] for peer, each in overview(control)["machines"].items() if "successor" in each}
    assert found == ({str(dead.peer): str(online[0].peer)} if is_offered else {})


def test_the_forming_dashboard_counts_the_machines_that_the_election_needs() -> None:
    control = FakeControl()
    control.node = replace(control.node, machines=(fake_machine(1),), cluster_id=None, quorum=2, needed=2, expected=3)
    counts = overview(control)["counts"]
    assert [counts[name] for name in ("here", "machines", "needed")] == [1, 2, 2]


def test_the_dashboard_lists_valid_subnet_routes_and_exit_nodes(agent: ServedNode, tmp_path: Path) -> None:
    host, peers = FakeJobHost(tmp_path), [fake_machine(number).peer for number in (1, 2, 3)]
    entries = ({"routes": ["0.0.0.0/0", "192.168.1.0/24", "<b>", []], "exit": True}, {"routes": []}, {"routes": 7})
    host.topics["vpn"] = dict(zip(peers, entries, strict=True))
    agent.control.job_host = lambda: host
    assert agent.get("/api/v1/routes") == [{"peer": str(peers[0]), "routes": ["192.168.1.0/24"], "is_exit_node": True}]

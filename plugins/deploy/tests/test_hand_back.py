"""`kairos deploy --hand-back` takes only a whole cluster, also if its agents do not answer."""

import json
import subprocess
from types import SimpleNamespace

import pytest
from kairos_deploy.facts import Facts
from kairos_deploy.hand_back import check_all_are_named, plan_agent_token
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import remote_functions

ELECTION = ("election", "0a1b2c3d-default.json")
STOPPED = [("has", "kairos"), ELECTION]
MEMBER = [*STOPPED, ("has", "service")]


def machine(report, *, peer="", nodes=None):
    """Return a machine of a cluster with the members a and b. Only a server that runs counts `nodes`."""

    async def step(*call):
        if call == ("k3s_adoption", "check-hand-back"):
            return [("result", json.dumps({"data_directory": "/ssd/k3s"}))]
        assert call == ("count_nodes", "/ssd/k3s")
        return [] if nodes is None else [("nodes", str(nodes))]

    found = Machine(SimpleNamespace(destination="host", step=step), 4)
    found.facts = Facts(report)
    if peer:
        found.status = AgentStatus(peer, members=(("a", "a"), ("b", "b")))
    return found


@pytest.mark.parametrize(
    ("machines", "reason"),
    [
        ([machine(MEMBER, peer="a")], "also has b"),
        ([machine(MEMBER, peer="a"), machine([("has", "kairos")])], "also has b"),
        ([machine(MEMBER, peer="a"), machine([*STOPPED, ("has", "left")])], "also has b"),
        ([machine(MEMBER, nodes=2)], "has 2 Nodes"),
        ([machine(STOPPED, nodes=2)], "has 2 Nodes"),
        ([machine(STOPPED), machine(MEMBER, nodes=3)], "has 3 Nodes"),
        ([machine(STOPPED), machine(MEMBER)], "neither an agent nor a k3s server"),
    ],
)
async def test_a_list_that_may_lack_a_machine_is_refused(machines, reason):
    with pytest.raises(DeployError, match=reason):
        await check_all_are_named(machines)


@pytest.mark.parametrize(
    "machines",
    [
        [machine(MEMBER, peer="a"), machine(MEMBER, peer="b")],
        [machine(MEMBER, peer="a"), machine(STOPPED)],
        [machine(MEMBER), machine(MEMBER, nodes=2)],
        [machine([]), machine(STOPPED, nodes=2)],
        [machine(STOPPED), machine(STOPPED)],
        [machine([])],
    ],
)
async def test_the_whole_list_is_accepted_also_after_an_interrupted_run(machines):
    assert await check_all_are_named(machines) is None


def test_the_nodes_are_counted_with_the_programs_in_the_data_directory(tmp_path):
    k3s = tmp_path / "k3s"
    k3s.write_text('#!/bin/sh\n[ "$K3S_DATA_DIR" = "/my ssd" ] && echo node/a && echo node/b\n')
    k3s.chmod(0o755)
    script = remote_functions()
    script += f"\nPATH={tmp_path}:$PATH; count_nodes '/my ssd'\n"
    output = subprocess.run(["sh", "-s"], input=script, capture_output=True, text=True, check=True).stdout
    assert output.split() == ["kairos:nodes=2"]


@pytest.mark.parametrize(
    ("own_token", "report", "decisions"),
    [
        pytest.param("a", MEMBER, ["drop", "drop"], id="an adopted worker"),
        pytest.param(None, MEMBER, ["drop"], id="a worker that was not taken over"),
        pytest.param("", MEMBER, ["keep"], id="an added worker"),
        pytest.param("b", MEMBER, ["keep", "keep"], id="after a rotation"),
        pytest.param("a", STOPPED, [], id="an interrupted run"),
    ],
)
async def test_the_agent_token_is_dropped_only_if_all_have_the_servers_token(own_token, report, decisions):
    decided = []

    def answering(answer):
        async def step(_name, *call):
            decided.extend(call[1:])
            return [("result", json.dumps(answer))]

        found = Machine(SimpleNamespace(destination="host", step=step), 4)
        found.facts = Facts(report)
        return found

    worker = answering({"is_server": False, "own_token": own_token})
    server = answering({"is_server": True, "own_token": "a"})
    assert await plan_agent_token([worker, server]) == [server, worker]
    assert decided == decisions

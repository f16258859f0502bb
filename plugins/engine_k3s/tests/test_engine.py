"""The engine with the stand-in k3s, as processes on this machine."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s import K3sEngine, ServerSettings

from kairos_core import Attachment, EngineError, EngineState, Join, NodePlan, Role, SecretStr
from kairos_core.service.supervisor import run_program
from kairos_testing.machines import (
    begun,
    check_adoption,
    check_cluster,
    check_kubeconfig,
    check_removal,
    check_revival,
    check_secrets,
    check_unknown_flag,
    formed,
    joined,
    reached,
)

pytestmark = pytest.mark.system
Make = Callable[[str], Any]  # a Machine of conftest.py
SEEN = 2.0
"""Seconds until a killed k3s is started again, where its end must not go unseen."""


async def test_a_master_a_second_master_and_a_worker_form_one_cluster_of_one_token(machine: Make) -> None:
    first, second = await check_cluster(machine)
    assert first.join_token == second.join_token
    assert 6443 not in (first.port, second.port), "each listens on a port of its own, and says on which"


async def test_a_second_master_cannot_join_one_that_keeps_its_state_alone(machine: Make) -> None:
    alone, second = machine("alone"), machine("second")
    _, join = await begun(alone, role=Role.MASTER)
    joining = second.engine()
    await joining.apply(second.plan(Role.HA, join))
    assert "--cluster-init" in (await reached(joining, EngineState.FAILED)).message


@pytest.mark.parametrize("role", [Role.WORKER, Role.HA])
async def test_a_wrong_join_token_is_a_failure_that_says_so_and_shows_no_token(role: Role, machine: Make) -> None:
    master, other = machine("master"), machine("other")
    await begun(master)
    joining = other.engine()
    wrong = Join(f"https://127.0.0.1:{master.port}", SecretStr("quite-another-token"))
    await joining.apply(other.plan(role, wrong))
    status = await reached(joining, EngineState.FAILED)
    assert "join token is wrong" in status.message
    assert ": not authorized" in status.message
    assert "quite-another-token" not in repr(status)


async def test_workers_join_with_the_token_of_agents_where_there_is_one(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    engine, join = await begun(master, "--agent-token=agents-only-secret")
    token = (await engine.status()).worker_token
    assert token
    assert token.get_secret_value().endswith("::node:agents-only-secret")
    await joined(other, Role.WORKER, replace(join, token=token))
    assert (await (await begun(machine("plain")))[0].status()).worker_token is None


async def test_a_join_token_of_another_cluster_is_refused_before_it_is_sent(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    await begun(master)
    joining = other.engine()
    foreign = Join(f"https://127.0.0.1:{master.port}", SecretStr(f"K10{'0' * 64}::server:{master.TOKEN}"))
    await joining.apply(other.plan(Role.WORKER, foreign))
    assert "belongs to another cluster" in (await reached(joining, EngineState.FAILED)).message
    assert "Failed to authenticate" not in (master.root / "var/log/k3s.log").read_text()


async def test_a_machine_under_a_name_that_is_taken_is_refused(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    joining = other.engine()
    await joining.apply(replace(other.plan(Role.WORKER, join), node_name="master"))
    assert "joined under this node's name" in (await reached(joining, EngineState.FAILED)).message


async def test_a_node_that_was_deleted_is_ready_no_more_until_k3s_is_started_again(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    engine = await joined(other, Role.WORKER, join)
    done = await run_program(str(master.root / "usr/local/bin/k3s"), "kubectl", "delete", "node", "other")
    assert "deleted" in done[1]
    assert "the node other was deleted from Kubernetes" in (await reached(engine, EngineState.FAILED)).message
    service = await engine.service()
    await service.stop()
    await service.start()
    await reached(engine, EngineState.READY)


async def test_a_program_that_has_the_port_of_the_kubelets_health_is_in_the_status_until_it_ends(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    engine = other.engine()
    with socket.create_server(("127.0.0.1", other.health)):
        await engine.apply(other.plan(Role.WORKER, join))
        for _ in range(300):
            if "healthz" in (message := (await engine.status()).message):
                break
            await asyncio.sleep(0.05)
    assert f"Failed to start healthz server: listen tcp 127.0.0.1:{other.health}: bind: address already in" in message
    await reached(engine, EngineState.READY)


async def test_a_k3s_that_ends_soon_after_each_start_is_a_failure_all_the_time(machine: Make) -> None:
    a = machine("a")
    engine = a.engine()
    await engine.apply(replace(a.plan(Role.MASTER), attachment=Attachment(interface="nic9", node_ip="127.0.0.1")))
    why = "k3s ends soon after each start; k3s says: Error: unable to find interface nic9"
    seen = []
    for _ in range(200):  # many of its lives, and what is between them
        status = await engine.status()
        seen.append((status.state, status.message.startswith(why)))
        await asyncio.sleep(0.05)
    assert seen[-1] == (EngineState.FAILED, True)
    assert set(seen[seen.index(seen[-1]) :]) == {seen[-1]}


async def test_a_k3s_that_is_killed_whenever_it_is_ready_is_not_ready_between(machine: Make) -> None:
    a = machine("a")
    engine = a.engine(back_off=SEEN)
    await engine.apply(a.plan(Role.MASTER))
    for _ in range(2):
        await reached(engine, EngineState.READY)
        os.kill(a.pid(), signal.SIGKILL)
        await reached(engine, EngineState.FAILED)
    await reached(a.engine(), EngineState.READY)  # so it looks to an engine that has not seen it end
    status = await engine.status()
    assert status.state is EngineState.FAILED
    assert status.message.startswith("k3s ends soon after each start")


async def test_a_refusal_that_was_mended_is_not_blamed_for_the_next_trouble(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    engine = other.engine(back_off=SEEN)
    await engine.apply(other.plan(Role.WORKER, replace(join, token=SecretStr("agents-only-secret"))))
    assert "join token is wrong" in (await reached(engine, EngineState.FAILED)).message
    await begun(master, "--agent-token=agents-only-secret")
    await reached(engine, EngineState.READY)
    os.kill(other.pid("k3s-agent"), signal.SIGKILL)
    assert "join token" not in (await reached(engine, EngineState.FAILED)).message


async def test_a_restarted_agent_adopts_the_k3s_that_runs(machine: Make) -> None:
    await check_adoption(machine("a"))


async def test_a_k3s_that_dies_is_started_again(machine: Make) -> None:
    await check_revival(machine("a"))


async def test_an_equal_plan_restarts_nothing_and_a_changed_argument_does(machine: Make) -> None:
    a = machine("a")
    engine, _ = await begun(a, role=Role.MASTER)
    pid = a.pid()
    await engine.apply(a.plan(Role.MASTER))
    assert a.pid() == pid
    changed = a.engine("--node-label=tier=edge")
    await changed.apply(a.plan(Role.MASTER))
    await reached(changed, EngineState.READY)
    assert a.pid() != pid
    assert "--node-label=tier=edge" in a.argv()


async def test_no_secret_is_in_argv_and_files_with_secrets_are_for_their_owner_only(machine: Make) -> None:
    a = machine("a")
    await begun(a, "--agent-token=agents-only-secret", role=Role.MASTER)
    for secret in (a.TOKEN, "agents-only-secret"):
        assert "etc/rancher/k3s/k3s.env" in check_secrets(a, secret)


async def test_a_directory_of_k3s_own_configuration_file_is_found(machine: Make) -> None:
    a = machine("a")
    data = a.root / "elsewhere"
    seen = a.root / str(data).lstrip("/")  # the engine puts its root before all paths, and k3s does not
    seen.parent.mkdir(parents=True)
    seen.symlink_to(data)
    a.write({"etc/rancher/k3s/config.yaml": f"data-dir: {data}\ntoken: of-the-file\n"})
    _, join = await begun(a, role=Role.MASTER)
    assert join.token.get_secret_value().endswith("::server:of-the-file")


async def test_the_kubeconfig_names_the_endpoint_else_the_node(machine: Make) -> None:
    await check_kubeconfig(machine("a"))


async def test_a_node_that_changes_its_role_runs_one_service_only(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    changing = await joined(other, Role.WORKER, join)
    await changing.apply(other.plan(Role.HA, join))
    await reached(changing, EngineState.READY)
    assert not (other.root / "run/kairos/k3s-agent.pid").exists()
    assert not (other.root / "etc/rancher/k3s/k3s-agent.env").exists()


async def test_a_server_that_becomes_an_agent_and_a_server_again_joins_anew(machine: Make) -> None:
    machines, engines, join = await formed(machine)
    changing, engine = machines[1], engines[1]
    await engines[0].expel("b")
    await engine.apply(changing.plan(Role.WORKER, join))
    await reached(engine, EngineState.READY)
    [kept] = (changing.root / "var/lib/rancher/k3s").glob("server.until-*")
    assert (kept / "db/state.json").exists()
    assert not (changing.root / "var/lib/rancher/k3s/server/db").exists()
    await engine.apply(changing.plan(Role.HA, join))
    await reached(engine, EngineState.READY)


async def test_removal_leaves_only_what_apply_did_not_make(machine: Make) -> None:
    before = {"etc/rancher/k3s/k3s.env": "FROM_BEFORE=1\n"}
    meanwhile = {"etc/rancher/k3s/registries.yaml": "mirrors: {}\n"}
    left = ["usr/local/bin/k3s", "etc/rancher/node/password"]
    await check_removal(machine("a"), before, meanwhile=meanwhile, left=left)


async def test_without_k3s_it_says_what_to_do(tmp_path: Path) -> None:
    engine = K3sEngine(root=tmp_path)
    assert await engine.installed() is None
    with pytest.raises(EngineError, match="Put the k3s binary into /usr/local/bin"):
        await engine.apply(NodePlan(Role.MASTER, "a", Attachment()))


async def test_k3s_is_installed_from_a_directory_and_goes_with_the_engine(machine: Make, tmp_path: Path) -> None:
    a = machine("a")
    program = a.root / "usr/local/bin/k3s"
    release = tmp_path / "release"
    release.mkdir()
    program.rename(release / "k3s")
    settings = {"args": (f"--https-listen-port={a.port}", f"--kubelet-arg=healthz-port={a.health}")}
    engine = K3sEngine(ServerSettings.checked({**settings, "install": {"source": release}}), root=a.root)
    await engine.apply(a.plan(Role.MASTER))
    assert (await engine.installed() or "").startswith("stand-in")
    await reached(engine, EngineState.READY)
    await engine.remove()
    assert not program.exists()


async def test_flags_that_k3s_does_not_know_end_in_its_own_words(machine: Make) -> None:
    await check_unknown_flag(machine("a"), "flag provided but not defined: -no-such-flag")

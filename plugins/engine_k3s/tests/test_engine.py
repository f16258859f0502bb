"""The k3s engine, running the fake k3s as local processes."""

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
from kairos_sdk.service.supervisor import run_program
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.machines import (
    begun,
    check_adoption,
    check_cluster,
    check_crash_recovery,
    check_kubeconfig,
    check_removal,
    check_secrets,
    check_unknown_flag,
    formed,
    joined,
    reached,
)

pytestmark = pytest.mark.system
Make = Callable[[str], Any]  # a Machine of conftest.py
SEEN = 2.0
"""Restart delay in seconds for tests in which the engine must notice that k3s was killed."""


async def test_two_masters_and_a_worker_form_one_cluster_with_one_token(machine: Make) -> None:
    first, second = await check_cluster(machine)
    assert first.join_token == second.join_token
    assert 6443 not in (first.port, second.port), "each listens on a port of its own, and says on which"


async def test_a_second_master_cannot_join_a_master_that_uses_sqlite(machine: Make) -> None:
    alone, second = machine("alone"), machine("second")
    _, join = await begun(alone, role=Role.MASTER)
    joining = second.engine()
    await joining.apply(second.plan(Role.HA, join))
    assert "--cluster-init" in (await reached(joining, EngineState.FAILED)).message


@pytest.mark.parametrize("role", [Role.WORKER, Role.HA])
async def test_a_wrong_join_token_is_reported_without_showing_the_token(role: Role, machine: Make) -> None:
    master, other = machine("master"), machine("other")
    await begun(master)
    joining = other.engine()
    wrong = Join(f"https://127.0.0.1:{master.port}", SecretStr("quite-another-token"))
    await joining.apply(other.plan(role, wrong))
    status = await reached(joining, EngineState.FAILED)
    assert "join token is wrong" in status.message
    assert ": not authorized" in status.message
    assert "quite-another-token" not in repr(status)


async def test_workers_join_with_the_agent_token_if_one_is_set(machine: Make) -> None:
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


async def test_a_machine_with_a_duplicate_node_name_is_rejected(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    joining = other.engine()
    await joining.apply(replace(other.plan(Role.WORKER, join), node_name="master"))
    assert "joined under this node's name" in (await reached(joining, EngineState.FAILED)).message


async def test_a_deleted_node_is_not_ready_until_k3s_restarts(machine: Make) -> None:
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


async def test_a_kubelet_health_port_conflict_is_reported_until_it_ends(machine: Make) -> None:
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


async def test_the_status_stays_failed_while_k3s_is_in_a_crash_loop(machine: Make) -> None:
    a = machine("a")
    engine = a.engine()
    await engine.apply(replace(a.plan(Role.MASTER), attachment=Attachment(interface="nic9", node_ip="127.0.0.1")))
    why = "k3s ends soon after each start; k3s says: Error: unable to find interface nic9"
    seen = []
    for _ in range(200):  # covers several restarts and the gaps between them
        status = await engine.status()
        seen.append((status.state, status.message.startswith(why)))
        await asyncio.sleep(0.05)
    assert seen[-1] == (EngineState.FAILED, True)
    assert set(seen[seen.index(seen[-1]) :]) == {seen[-1]}


async def test_k3s_is_not_reported_as_ready_while_it_keeps_being_killed(machine: Make) -> None:
    a = machine("a")
    engine = a.engine(back_off=SEEN)
    await engine.apply(a.plan(Role.MASTER))
    for _ in range(2):
        await reached(engine, EngineState.READY)
        os.kill(a.pid(), signal.SIGKILL)
        await reached(engine, EngineState.FAILED)
    await reached(a.engine(), EngineState.READY)  # a new engine has not seen the crashes
    status = await engine.status()
    assert status.state is EngineState.FAILED
    assert status.message.startswith("k3s ends soon after each start")


async def test_an_exit_before_a_planned_restart_does_not_count_towards_a_crash_loop(machine: Make) -> None:
    a = machine("a")
    engine, plan = a.engine(back_off=SEEN), a.plan(Role.MASTER)
    for version in ("v1.34.1+k3s1", "v1.34.2+k3s1"):
        program = install_fake_k3s(a.root / "var/lib/kairos/new" / version, a.root, version=version)
        await engine.upgrader().stage(version, {"k3s": program})
        await engine.upgrader().switch(version)
        await engine.apply(plan)
        await reached(engine, EngineState.READY)
        os.kill(a.pid(), signal.SIGKILL)
        await reached(engine, EngineState.FAILED)
        assert not (await engine.status()).message.startswith("k3s ends soon after each start")


async def test_an_old_token_error_is_not_reported_for_a_later_failure(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    engine = other.engine(back_off=SEEN)
    await engine.apply(other.plan(Role.WORKER, replace(join, token=SecretStr("agents-only-secret"))))
    assert "join token is wrong" in (await reached(engine, EngineState.FAILED)).message
    await begun(master, "--agent-token=agents-only-secret")
    await reached(engine, EngineState.READY)
    os.kill(other.pid("k3s-agent"), signal.SIGKILL)
    assert "join token" not in (await reached(engine, EngineState.FAILED)).message


async def test_a_restarted_kairos_agent_takes_over_the_running_k3s_process(machine: Make) -> None:
    await check_adoption(machine("a"))


async def test_k3s_is_restarted_when_it_dies(machine: Make) -> None:
    await check_crash_recovery(machine("a"))


async def test_k3s_is_restarted_only_if_its_configuration_has_changed(machine: Make) -> None:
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


async def test_secrets_are_passed_in_private_files_instead_of_arguments(machine: Make) -> None:
    a = machine("a")
    await begun(a, "--agent-token=agents-only-secret", role=Role.MASTER)
    for secret in (a.TOKEN, "agents-only-secret"):
        assert "etc/rancher/k3s/k3s.env" in check_secrets(a, secret)


async def test_a_data_directory_set_in_config_yaml_is_used(machine: Make) -> None:
    a = machine("a")
    data = a.root / "elsewhere"
    data.mkdir()
    seen = a.root / str(data).lstrip("/")  # the engine puts its root before all paths, and k3s does not
    seen.parent.mkdir(parents=True)
    seen.symlink_to(data)
    a.write({"etc/rancher/k3s/config.yaml": f"data-dir: {data}\ntoken: of-the-file\n"})
    _, join = await begun(a, role=Role.MASTER)
    assert join.token.get_secret_value().endswith("::server:of-the-file")


async def test_the_kubeconfig_prefers_the_elastic_ip_over_the_node_address(machine: Make) -> None:
    await check_kubeconfig(machine("a"))


async def test_a_node_runs_only_one_k3s_service_after_a_role_change(machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    changing = await joined(other, Role.WORKER, join)
    await changing.apply(other.plan(Role.HA, join))
    await reached(changing, EngineState.READY)
    assert not (other.root / "run/kairos/k3s-agent.pid").exists()
    assert not (other.root / "etc/rancher/k3s/k3s-agent.env").exists()


async def test_a_server_of_another_cluster_sets_its_data_aside_once_and_joins_as_a_server(machine: Make) -> None:
    _, join = await begun(machine("master"))
    moving = machine("moving")
    engine, _ = await begun(moving)
    data = moving.root / "var/lib/rancher/k3s"
    (data / "server/manifests").mkdir(exist_ok=True)
    (data / "server/manifests/mine.yaml").touch()
    for _ in range(2):
        await engine.apply(replace(moving.plan(Role.HA, join), new_cluster="kairos-2"))
        assert (await reached(engine, EngineState.READY)).join_token == join.token
    [kept] = data.glob("server*.until-*")
    assert (kept / "db/etcd").exists()
    assert (data / "server/manifests/mine.yaml").exists()


async def test_a_former_k3s_server_can_rejoin_as_a_server(machine: Make) -> None:
    machines, engines, join = await formed(machine)
    changing, engine = machines[1], engines[1]
    await engines[0].expel("second")
    await engine.apply(changing.plan(Role.WORKER, join))
    await reached(engine, EngineState.READY)
    [kept] = (changing.root / "var/lib/rancher/k3s").glob("server.until-*")
    assert (kept / "db/etcd").exists()
    assert not (changing.root / "var/lib/rancher/k3s/server/db").exists()
    await engine.apply(changing.plan(Role.HA, join))
    await reached(engine, EngineState.READY)


async def test_a_worker_sets_the_backup_of_an_adoption_aside_once_and_a_master_keeps_it(machine: Make) -> None:
    master, worker = machine("master"), machine("worker")
    backup = "var/lib/rancher/k3s/before-kairos-20270101-120000"
    for each in (master, worker):
        (each.root / backup).mkdir(parents=True)
    _, join = await begun(master)
    engine = await joined(worker, Role.WORKER, join)
    service = await engine.service()
    assert service is not None
    [kept] = service.set_aside_data()
    assert kept.startswith(f"{worker.root / backup}.until-")
    await engine.apply(worker.plan(Role.WORKER, join))
    assert service.set_aside_data() == [kept]
    assert (master.root / backup).exists()


async def test_removing_the_engine_deletes_only_files_that_kairos_created(machine: Make) -> None:
    before = {"etc/rancher/k3s/k3s.env": "FROM_BEFORE=1\n"}
    meanwhile = {"etc/rancher/k3s/registries.yaml": "mirrors: {}\n"}
    left = ["usr/local/bin/k3s", "etc/rancher/node/password"]
    await check_removal(machine("a"), before, meanwhile=meanwhile, left=left)


async def test_the_error_for_a_missing_k3s_binary_explains_how_to_install_it(tmp_path: Path) -> None:
    engine = K3sEngine(root=tmp_path)
    assert await engine.installed() is None
    with pytest.raises(EngineError, match="Put the k3s binary into /usr/local/bin"):
        await engine.apply(NodePlan(Role.MASTER, "a", Attachment()))


async def test_the_engine_installs_k3s_from_a_directory_and_later_removes_it(machine: Make, tmp_path: Path) -> None:
    a = machine("a")
    program = a.root / "usr/local/bin/k3s"
    release = tmp_path / "release"
    release.mkdir()
    program.rename(release / "k3s")
    settings = {"args": (f"--https-listen-port={a.port}", f"--kubelet-arg=healthz-port={a.health}")}
    engine = K3sEngine(ServerSettings.checked({**settings, "install": {"source": release}}), root=a.root)
    await engine.apply(a.plan(Role.MASTER))
    assert (await engine.installed() or "").startswith("stand-in v1.0")
    await reached(engine, EngineState.READY)
    await engine.remove()
    assert not program.exists()


async def test_an_unknown_flag_is_reported_with_the_k3s_error_message(machine: Make) -> None:
    await check_unknown_flag(machine("a"), "flag provided but not defined: -no-such-flag")

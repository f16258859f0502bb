"""Tests of when a token rotation or an address change restarts k3s. They use real processes."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kairos_core import Engine, EngineError, EngineState, Join, Role, SecretStr
from kairos_testing.datastores import datastore_of
from kairos_testing.machines import begun, check_secrets, formed, joined, reached

pytestmark = pytest.mark.system
Make = Callable[[str], Any]  # a Machine of conftest.py


def rotate(machine: Any, new: str) -> None:
    argv = ["token", "rotate", f"--server=https://127.0.0.1:{machine.port}", f"--new-token={new}"]
    subprocess.run([machine.root / "usr/local/bin/k3s", *argv], check=True, capture_output=True, timeout=20)


def given(machine: Any, service: str = "k3s") -> str:
    """Return the token for k3s' next start."""
    lines = (machine.root / f"etc/rancher/k3s/{service}.env").read_text().splitlines()
    return next(line for line in lines if line.startswith("K3S_TOKEN")).partition("=")[2].strip("'\"")


async def started_again(engine: Engine) -> None:
    """Restart Kubernetes as an administrator would, and wait until it is ready."""
    service = await engine.service()
    assert service is not None
    await service.stop()
    await service.start()
    await reached(engine, EngineState.READY)


async def knows_the_rotation(machine: Any) -> None:
    """Wait until a token rotation reaches a server's etcd. Until then, the new token cannot decrypt etcd's data."""
    state = machine.root / "var/lib/rancher/k3s/server/db/etcd/member/snap/db"
    async with asyncio.timeout(20):
        while b"rotations" not in state.read_bytes():  # noqa: ASYNC110 - a file has no event
            await asyncio.sleep(0.05)


async def published_join(engine: Engine, secret: str) -> Join:
    """Wait until a master publishes a join token with this secret. Return the join data without a server address."""
    async with asyncio.timeout(20):
        while True:
            status = await engine.status()
            if status.join_token and status.join_token.get_secret_value().endswith(f"::server:{secret}"):
                return Join("", status.join_token)
            await asyncio.sleep(0.05)


async def test_a_token_rotation_does_not_restart_k3s(machine: Make) -> None:
    (first, second, worker), engines, join = await formed(machine)
    pids = first.pid(), second.pid(), worker.pid("k3s-agent")
    rotate(second, "rotated-token")
    published = replace(await published_join(engines[1], "rotated-token"), server=join.server)
    plans = (
        replace(first.plan(Role.CLUSTER_INIT), cluster_token=published.token),
        second.plan(Role.HA, published),
        worker.plan(Role.WORKER, published),
    )
    for engine, plan in zip(engines, plans, strict=True):
        await engine.apply(plan)
        await engine.apply(plan)
    assert (first.pid(), second.pid(), worker.pid("k3s-agent")) == pids, "running nodes need no restart"
    assert given(first) == "rotated-token"
    assert given(second) == given(worker, "k3s-agent") == published.token.get_secret_value()
    await published_join(engines[0], "rotated-token")  # in case the second master is lost
    check_secrets(first, "rotated-token")
    check_secrets(worker, "rotated-token", service="k3s-agent")
    await knows_the_rotation(first)
    for engine in engines:
        await started_again(engine)
    late = machine("late")
    await joined(late, Role.HA, replace(published, server=f"https://127.0.0.1:{second.port}"))


async def test_a_master_stopped_after_a_rotation_starts_with_the_new_token(machine: Make) -> None:
    a = machine("a")
    before, _ = await begun(a)
    rotate(a, "rotated-token")
    service = await before.service()
    assert service is not None
    await service.stop()
    after = a.engine()
    await after.apply(a.plan(Role.CLUSTER_INIT))  # the plan still has the old token
    await reached(after, EngineState.READY)
    assert given(a) == "rotated-token"
    await a.engine().apply(a.plan(Role.CLUSTER_INIT))
    assert given(a) == "rotated-token"


@pytest.mark.parametrize("rest", [b"", b"\0" * 5, b"\xff\n"])
async def test_a_master_starts_after_a_power_cut_has_damaged_the_files_that_k3s_rewrites(
    machine: Make, rest: bytes
) -> None:
    a = machine("a")
    before, join = await begun(a)
    service = await before.service()
    assert service is not None
    await service.stop()
    for name in ("var/lib/rancher/k3s/server/token", "etc/rancher/k3s/k3s.yaml"):
        (a.root / name).write_bytes((a.root / name).read_bytes()[:-5] + rest)
    after = a.engine()
    await after.apply(a.plan(Role.CLUSTER_INIT))
    assert (await after.status()).join_token in (None, join.token)
    assert (await reached(after, EngineState.READY)).join_token == join.token
    assert given(a) == a.TOKEN


async def test_a_k3s_that_dies_after_a_token_rotation_recovers(machine: Make) -> None:
    a = machine("a")
    engine, _ = await begun(a)
    rotate(a, "rotated-token")
    published = await published_join(engine, "rotated-token")
    await engine.apply(replace(a.plan(Role.CLUSTER_INIT), cluster_token=published.token))
    os.kill(a.pid(), signal.SIGKILL)
    await reached(engine, EngineState.FAILED)
    await reached(engine, EngineState.READY)


@pytest.mark.parametrize("role", [Role.WORKER, Role.HA])
async def test_k3s_restarts_with_the_new_token_if_the_old_one_is_rejected(role: Role, machine: Make) -> None:
    master, other = machine("master"), machine("other")
    _, join = await begun(master)
    joining = other.engine()
    right = join.token.get_secret_value()
    old = replace(join, token=SecretStr(right.replace(master.TOKEN, "an-older-token")))
    await joining.apply(other.plan(role, old))
    await reached(joining, EngineState.FAILED)
    await joining.apply(other.plan(role, join))
    await reached(joining, EngineState.READY)


async def test_a_token_from_another_certificate_authority_restarts_k3s(machine: Make) -> None:
    master, worker = machine("master"), machine("worker")
    _, join = await begun(master)
    joining = await joined(worker, Role.WORKER, join)
    pid = worker.pid("k3s-agent")
    foreign = SecretStr(f"K10{'0' * 64}::server:{master.TOKEN}")
    await joining.apply(worker.plan(Role.WORKER, replace(join, token=foreign)))
    assert worker.pid("k3s-agent") != pid


async def test_each_status_call_rereads_the_token_and_the_kubeconfig(machine: Make) -> None:
    a = machine("a")
    engine = a.engine()
    await engine.apply(a.plan(Role.MASTER))
    first = await reached(engine, EngineState.READY)
    token, kubeconfig = a.root / "var/lib/rancher/k3s/server/token", a.root / "etc/rancher/k3s/k3s.yaml"
    authority = f"K10{'c' * 64}::server:{a.TOKEN}"
    token.write_text(f"{authority}\n")
    kubeconfig.write_text(kubeconfig.read_text().replace("name: default", "name: renewed"))
    now = await engine.status()
    assert first.kubeconfig is not None
    assert now.join_token is not None
    assert now.kubeconfig is not None
    assert now.join_token.get_secret_value() == authority
    assert "renewed" in now.kubeconfig.get_secret_value()


async def test_a_new_join_address_restarts_a_worker_but_not_a_joined_master(machine: Make) -> None:
    (first, second, worker), engines, join = await formed(machine)
    pids = second.pid(), worker.pid("k3s-agent")
    moved = replace(join, server=f"https://localhost:{first.port}")
    await engines[1].apply(second.plan(Role.HA, moved))
    await engines[2].apply(worker.plan(Role.WORKER, replace(join, server=f"https://127.0.0.1:{second.port}")))
    assert second.pid() == pids[0]
    assert worker.pid("k3s-agent") != pids[1]
    command = (second.root / "var/lib/kairos/engine_k3s/k3s.json").read_text()
    assert moved.server in command, "it is there for the next start"
    await reached(engines[2], EngineState.READY)


async def test_the_first_master_does_not_create_a_second_cluster_after_data_loss(machine: Make) -> None:
    a = machine("a")
    engine, _ = await begun(a)
    service = await engine.service()
    assert service is not None
    await service.stop()
    db = a.root / "var/lib/rancher/k3s/server/db"
    db.rename(db.with_name("db.old"))
    with pytest.raises(EngineError, match="would create a new one"):
        await engine.apply(a.plan(Role.CLUSTER_INIT))
    db.with_name("db.old").rename(db)
    await engine.apply(a.plan(Role.CLUSTER_INIT))
    await reached(engine, EngineState.READY)


@pytest.mark.parametrize("role", [Role.MASTER, Role.CLUSTER_INIT])
async def test_after_an_address_change_a_master_becomes_ready_or_suggests_a_fix(
    role: Role, machine: Make, tmp_path: Path
) -> None:
    a = machine("a")
    engine, plan = a.engine(), a.plan(role)
    await engine.apply(plan)
    await reached(engine, EngineState.READY)
    moved = replace(plan, attachment=replace(plan.attachment, node_ip="127.0.0.9"))
    await engine.apply(moved)
    if role is Role.MASTER:
        await reached(engine, EngineState.READY)
        return
    status = await reached(engine, EngineState.FAILED)
    assert status.message.endswith("run: kairos restore")
    datastore = datastore_of(engine)
    await datastore.stop_api()
    await engine.apply(plan)  # a final snapshot without a quorum would wait for 45 s
    await reached(engine, EngineState.READY)
    snapshot = await datastore.snapshot(tmp_path / "backup")
    await engine.apply(await datastore.restore(tmp_path / "backup", snapshot, moved))
    await reached(engine, EngineState.READY)


async def test_a_master_starts_again_after_each_change_of_the_worker_token(machine: Make) -> None:
    a = machine("a")
    engine = a.engine()
    for token in ("first", "second", "second"):
        await engine.apply(replace(a.plan(Role.MASTER), worker_token=SecretStr(token)))
        service = await engine.service()
        assert service is not None
        await service.stop()
        (a.root / "var/lib/rancher/k3s/server/node-token").unlink(missing_ok=True)
        await service.start()
        await reached(engine, EngineState.READY)
    assert "newer than datastore" not in (a.root / "var/log/k3s.log").read_text()

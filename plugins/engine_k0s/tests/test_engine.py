"""The k0s engine, running the fake k0s as local processes."""

from __future__ import annotations

import json
import stat
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from kairos_core import Attachment, EngineState, Manifest, Role, SecretStr
from kairos_sdk.kubernetes.client import KubernetesClient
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
    knows,
    reached,
)

pytestmark = pytest.mark.system
Make = Callable[[str], Any]  # a Machine of conftest.py


async def test_two_masters_and_a_worker_form_one_cluster(machine: Make) -> None:
    await check_cluster(machine)


async def test_a_second_master_can_join_a_single_master(machine: Make) -> None:
    alone, second = machine("alone"), machine("second")
    _, join = await begun(alone, role=Role.MASTER)
    await joined(second, Role.HA, join)


async def test_a_promoted_worker_gets_the_label_of_the_control_plane(machine: Make) -> None:
    worker = machine("worker")
    _, join = await begun(machine("first"))
    engine = await joined(worker, Role.WORKER, join)
    await engine.apply(worker.plan(Role.HA, join))
    await reached(engine, EngineState.READY)
    client = KubernetesClient((worker.root / "var/lib/k0s/pki/admin.conf").read_text(), "test")
    labels = (await client.get("Node", "", "worker"))["metadata"]["labels"]
    assert labels["node.k0sproject.io/role"] == "control-plane"
    assert labels["node-role.kubernetes.io/control-plane"] == "true"


async def test_a_token_of_another_cluster_is_reported_without_showing_the_token(machine: Make) -> None:
    one, two, other = machine("one"), machine("two"), machine("other")
    await begun(one)
    _, foreign = await begun(two)
    join, joining = one.redirected(foreign, two), other.engine()
    await joining.apply(other.plan(Role.HA, join))
    status = await other.says(joining, "belongs to another cluster")
    assert status.state is EngineState.FAILED
    assert join.token.get_secret_value()[40:80] not in repr(status)


async def test_a_worker_follows_its_masters_into_another_cluster(machine: Make) -> None:
    one, two, worker = machine("one"), machine("two"), machine("worker")
    (_, ours), (rebuilt, foreign) = [await begun(each) for each in (one, two)]
    engine = await joined(worker, Role.WORKER, ours)
    await engine.apply(worker.plan(Role.WORKER, foreign))
    await reached(engine, EngineState.READY)
    await knows(rebuilt, "two", "worker")


async def test_a_token_from_another_master_does_not_restart_a_joined_worker(machine: Make) -> None:
    (_, second, worker), (_, joining, working), join = await formed(machine)
    other = second.join(await reached(joining, EngineState.READY))
    assert other.token != join.token
    pid = worker.pid("k0sworker")
    await working.apply(worker.plan(Role.WORKER, other))
    assert worker.pid("k0sworker") == pid


async def test_the_nodes_restart_once_when_their_cluster_gets_the_load_balancer(machine: Make) -> None:
    first, worker = machine("first"), machine("worker")
    engine, join = await begun(first, role=Role.MASTER)
    working = await joined(worker, Role.WORKER, join)
    pid = worker.pid("k0sworker")
    early = replace(join, token=SecretStr(json.dumps(json.loads(join.token.get_secret_value()) | {"balancer": True})))
    await working.apply(worker.plan(Role.WORKER, early))
    assert (await working.status()).state is EngineState.READY  # a restart would change nothing yet
    assert worker.pid("k0sworker") == pid

    await engine.apply(first.plan(Role.CLUSTER_INIT))
    await first.says(engine, "restarts for its load balancer")
    await working.apply(worker.plan(Role.WORKER, first.join(await reached(engine, EngineState.READY))))
    await worker.says(working, "restarts for its load balancer")
    await reached(working, EngineState.READY)
    assert (worker.root / "run/k0s/nllb/kubeconfig.yaml").exists()
    pids = first.pid(), worker.pid("k0sworker")
    assert [(await each.status()).state for each in (engine, working)] == [EngineState.READY] * 2
    assert (first.pid(), worker.pid("k0sworker")) == pids


async def test_the_only_master_is_not_ready_for_others_until_it_has_the_load_balancer(machine: Make) -> None:
    first = machine("first")
    engine, _ = await begun(first, role=Role.MASTER)
    program = first.root / "usr/local/bin/k0s"
    # The engine then asks for the profile of another version, which the cluster never gets.
    program.write_text(program.read_text().replace("\nexec ", '\n[ "$1" = version ] && exec echo v9.9.0\nexec '))
    await engine.apply(first.plan(Role.CLUSTER_INIT))
    status = await first.says(engine, "is turning its load balancer on")
    assert (status.state, status.join_token) == (EngineState.STARTING, None)
    await engine.apply(replace(first.plan(Role.CLUSTER_INIT), rejoin="https://127.0.0.2:6443"))
    await reached(engine, EngineState.READY)  # another master may lead, with other settings


async def test_a_worker_that_has_the_load_balancer_does_not_restart_when_a_master_announces_it(machine: Make) -> None:
    worker = machine("worker")
    _, join = await begun(machine("first"))
    unannounced = json.loads(join.token.get_secret_value())
    assert unannounced.pop("balancer")
    working = await joined(worker, Role.WORKER, replace(join, token=SecretStr(json.dumps(unannounced))))
    pid = worker.pid("k0sworker")
    await working.apply(worker.plan(Role.WORKER, join))
    assert (await working.status()).state is EngineState.READY
    assert worker.pid("k0sworker") == pid


async def test_a_master_tells_its_workers_that_they_need_two_addresses(machine: Make) -> None:
    a = machine("a")
    network = {"dualStack": {"enabled": True, "IPv6podCIDR": "fd42::/108"}}
    engine = a.engine(
        f"'--kubelet-extra-args=--healthz-port={a.health} --node-ip={a.address},fd00::7'", network=network
    )
    await engine.apply(a.plan(Role.MASTER))
    assert (await reached(engine, EngineState.READY)).pod_ranges == ("10.244.0.0/16", "fd42::/108")


async def test_a_restarted_kairos_agent_takes_over_the_running_k0s_process(machine: Make) -> None:
    await check_adoption(machine("a"))


async def test_k0s_is_restarted_when_it_dies(machine: Make) -> None:
    await check_crash_recovery(machine("a"))


async def test_a_configuration_change_restarts_k0s_but_a_manifest_change_does_not(machine: Make) -> None:
    a = machine("a")
    engine, _ = await begun(a, role=Role.MASTER)
    pid = a.pid()
    place = Attachment(node_ip="127.0.0.1", manifests=(Manifest("kubevip.yaml", "kind: DaemonSet\n"),))
    await engine.apply(replace(a.plan(Role.MASTER), attachment=place))
    assert a.pid() == pid
    deployed = a.root / "var/lib/k0s/manifests/kairos/kubevip.yaml"
    assert deployed.read_text() == "kind: DaemonSet\n"
    await engine.apply(replace(a.plan(Role.MASTER), tls_names=("extra.example",)))
    await reached(engine, EngineState.READY)
    assert a.pid() != pid
    assert not deployed.exists()


async def test_secrets_are_passed_in_private_files_instead_of_arguments(machine: Make) -> None:
    master, worker = machine("master"), machine("worker")
    _, join = await begun(master)
    await joined(worker, Role.WORKER, join)
    token = json.loads(join.token.get_secret_value())["worker"]
    assert "var/lib/kairos/engine_k0s/tokens.json" in check_secrets(master, token)
    assert "etc/k0s/token" in check_secrets(worker, (worker.root / "etc/k0s/token").read_text(), service="k0sworker")
    for file in ("etc/k0s/k0s.yaml", "var/log/k0scontroller.log"):
        assert stat.S_IMODE((master.root / file).stat().st_mode) == 0o600, file


async def test_the_kubeconfig_prefers_the_elastic_ip_over_the_node_address(machine: Make) -> None:
    await check_kubeconfig(machine("a"))


async def test_a_master_is_not_ready_until_the_elastic_ip_reaches_an_api_server(machine: Make) -> None:
    a = machine("a")
    engine = a.engine(api={"onlyBindToAddress": True})
    await engine.apply(replace(a.plan(Role.MASTER), attachment=Attachment(node_ip=a.address, endpoint="127.0.0.99")))
    assert (await a.says(engine, "elastic IP 127.0.0.99")).state is EngineState.STARTING


async def test_removing_the_engine_deletes_only_files_that_kairos_created(machine: Make) -> None:
    before = {"etc/k0s/k0s.yaml": "kind: ClusterConfig\n"}
    await check_removal(machine("a"), before, meanwhile={}, left=["usr/local/bin/k0s"])


async def test_an_unknown_flag_is_reported_with_the_k0s_error_message(machine: Make) -> None:
    await check_unknown_flag(machine("a"), "unknown flag: --no-such-flag")

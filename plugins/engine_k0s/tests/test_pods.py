"""The pod networks that the engine reports, and the readiness of its node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from kairos_engine_k0s import ControllerSettings, WorkerSettings
from kairos_engine_k0s.launch import launch_of
from kairos_engine_k0s.pods import pod_networks

from kairos_core import Attachment, EngineState, Join, NodePlan, PodNetworks, Role, SecretStr
from kairos_testing.machines import reached

Make = Callable[[str], Any]  # a Machine of conftest.py

VPN = Attachment("kairos0", "10.1.0.7", carries_pods=True)
MASTER = NodePlan(Role.MASTER, "a", VPN)
ROUTED = PodNetworks("kairos0", ("10.244.1.0/24",), ("10.244.0.0/16",), has_fallback=False)


def _reported(plan: NodePlan, *args: str, assigned: tuple[str, ...] = ROUTED.own, **network: Any) -> PodNetworks | None:
    controller = ControllerSettings(args=args, config={"spec": {"network": network}})
    return pod_networks(launch_of(plan, controller, WorkerSettings()), plan.attachment, assigned)


def test_pod_networks_are_unknown_until_the_node_has_a_pod_cidr() -> None:
    assert _reported(MASTER, assigned=()) is None
    assert _reported(MASTER) == ROUTED


def test_a_dual_stack_cluster_reports_ipv4_and_ipv6_pod_ranges() -> None:
    own = ("fd00::800/117", "10.244.1.0/24")
    found = _reported(MASTER, assigned=own, dualStack={"enabled": True, "IPv6podCIDR": "fd00::/108"})
    assert found == replace(ROUTED, own=own, ranges=("fd00::/108", "10.244.0.0/16"))


@pytest.mark.parametrize(
    ("args", "network"),
    [
        ((), {"provider": "calico"}),
        ((), {"provider": "custom"}),
        ((), {"kuberouter": {"extraArgs": {"overlay-type": "full"}}}),
        ((), {"podCIDR": "10.50.0.0/16"}),
        (("--disable-components=helm,network-provider",), {}),
        (("--kubelet-extra-args=--node-ip=192.168.1.7",), {}),
        (("--enable-worker=false",), {}),
    ],
)
def test_no_pod_networks_are_reported_if_pod_traffic_bypasses_the_vpn(
    args: tuple[str, ...], network: dict[str, Any]
) -> None:
    assert _reported(MASTER, *args, **network) == PodNetworks()


@pytest.mark.parametrize(
    ("token", "provider", "expected"),
    [
        ('{"worker": "w", "pods": ["10.244.0.0/16"]}', "calico", ROUTED),
        ('{"worker": "w", "pods": []}', "kuberouter", PodNetworks()),
        ('{"worker": "w", "pods": [{}, "x", "10.244.0.0/16"]}', "kuberouter", PodNetworks()),
        ('{"worker": "w"}', "kuberouter", ROUTED),
        ('{"worker": "w", "pods": 1}', "calico", PodNetworks()),
    ],
)
def test_a_worker_prefers_the_masters_pod_ranges_to_its_own_configuration(
    token: str, provider: str, expected: PodNetworks
) -> None:
    plan = NodePlan(Role.WORKER, "a", VPN, join=Join("", SecretStr(token)))
    assert _reported(plan, provider=provider) == expected


@pytest.mark.system
async def test_nodes_still_report_their_pod_networks_after_an_agent_restart(machine: Make) -> None:
    join = None
    for each, role in ((machine("master"), Role.MASTER), (machine("worker"), Role.WORKER)):
        plan = replace(each.plan(role, join), attachment=replace(VPN, node_ip=each.address))
        spec = {} if join else {"network": {"podCIDR": "10.50.0.0/16"}}
        engine, restarted = each.engine(**spec), each.engine(**spec)
        await engine.apply(plan)
        status = await reached(engine, EngineState.READY)
        assert status.pods == replace(ROUTED, own=(f"10.50.{each.address[-1]}.0/24",), ranges=("10.50.0.0/16",))
        await restarted.apply(plan)
        assert (await restarted.status()).pods == status.pods
        join = join or Join(f"https://127.0.0.1:{status.port}", status.worker_token)


@pytest.mark.system
async def test_other_nodes_can_join_a_master_that_has_no_pod_network_yet(machine: Make) -> None:
    join = None
    for each, role in ((machine("master"), Role.MASTER), (machine("worker"), Role.WORKER)):
        engine = each.engine(network={"provider": "custom"})
        await engine.apply(each.plan(role, join))
        status = await each.says(engine, "k0s serves" if role.is_master else "k0s runs")
        assert (status.state, status.lacks_pod_network) == (EngineState.READY, True)
        assert "cni plugin not initialized" in (await each.engine().status()).message  # as the doctor asks
        join = join or each.join(status)

"""The preflight checks for k3s: the binary and the ports."""

from __future__ import annotations

import os
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_k3s.launch import HOME, launch_of
from kairos_engine_k3s.ports import examine_web_ports, inbound_of, ports_of
from kairos_engine_k3s.preflight import examine

from kairos_core import Attachment, Join, NodePlan, Role, SecretStr, Severity
from kairos_sdk.service.installed_files import Disk
from kairos_testing.ports import free_port

JOIN = Join("https://<the address of a master>:6443", SecretStr("(not known yet)"))
PLANS = {
    Role.MASTER: NodePlan(Role.MASTER, "a", Attachment(), cluster_token=SecretStr("x")),
    Role.CLUSTER_INIT: NodePlan(Role.CLUSTER_INIT, "a", Attachment(), cluster_token=SecretStr("x")),
    Role.HA: NodePlan(Role.HA, "a", Attachment(), join=JOIN),
    Role.WORKER: NodePlan(Role.WORKER, "a", Attachment(), join=JOIN),
}


def numbers(role: Role, *arguments: str, datastore: str = "") -> list[int]:
    plan = replace(PLANS[role], datastore=SecretStr(datastore) if datastore else None)
    launch = launch_of(plan, ServerSettings(args=arguments), AgentSettings(args=arguments))
    return sorted(port.number for port in ports_of(launch))


@pytest.mark.parametrize(
    ("role", "expected"),
    [
        (Role.MASTER, [6443, 6444, 10250]),
        (Role.CLUSTER_INIT, [2379, 2380, 6443, 6444, 10250]),
        (Role.HA, [2379, 2380, 6443, 6444, 10250]),
        (Role.WORKER, [6444, 10250]),
    ],
)
def test_preflight_checks_the_ports_that_each_role_needs(role: Role, expected: list[int]) -> None:
    assert numbers(role) == expected


def test_the_required_ports_depend_on_the_datastore_and_flags() -> None:
    assert numbers(Role.CLUSTER_INIT, datastore="postgres://db/k3s") == [6443, 6444, 10250]
    assert numbers(Role.MASTER, "--https-listen-port=7443", "--kubelet-arg=port=11250") == [7443, 7444, 11250]
    assert numbers(Role.WORKER, "--lb-server-port", "7444") == [7444, 10250]


def test_separate_supervisor_and_api_server_ports_are_checked() -> None:
    assert numbers(Role.MASTER, "--supervisor-port=9345") == [6443, 6444, 9345, 10250]
    assert numbers(Role.MASTER, "--supervisor-port=9345", "--apiserver-port=6443") == [6443, 9345, 10250]
    assert numbers(Role.MASTER, "--supervisor-port=0", "--apiserver-port=7000") == [6443, 7000, 10250]


@pytest.mark.parametrize(
    ("role", "arguments", "expected"),
    [
        (Role.MASTER, (), ("6443/tcp",)),
        (Role.MASTER, ("--https-listen-port=7443",), ("7443/tcp",)),
        (Role.MASTER, ("--supervisor-port=9345",), ("6443/tcp", "9345/tcp")),
        (Role.WORKER, (), ()),
    ],
)
def test_a_masters_inbound_ports_include_the_api_and_supervisor_ports(
    role: Role, arguments: tuple[str, ...], expected: tuple[str, ...]
) -> None:
    inbound = inbound_of(launch_of(PLANS[role], ServerSettings(args=arguments), AgentSettings()))
    assert inbound.api == expected
    assert set(expected) <= set(inbound.ports)


@pytest.mark.parametrize(
    ("role", "arguments", "expected"),
    [
        (Role.MASTER, (), "6443/tcp 10250/tcp 8472/udp 10.42.0.0/16 10.43.0.0/16"),
        (Role.HA, (), "6443/tcp 2379-2380/tcp 10250/tcp 8472/udp 10.42.0.0/16 10.43.0.0/16"),
        (Role.WORKER, (), "10250/tcp 8472/udp 10.42.0.0/16 10.43.0.0/16"),
        (
            Role.MASTER,
            ("--flannel-backend=wireguard-native", "--cluster-cidr=10.1.0.0/16,fd42::/56", "--embedded-registry"),
            "6443/tcp 10250/tcp 51820-51821/udp 5001/tcp 10.1.0.0/16 fd42::/56 10.43.0.0/16",
        ),
        (Role.MASTER, ("--service-cidr=nonsense",), "6443/tcp 10250/tcp 8472/udp 10.42.0.0/16"),
        (
            Role.MASTER,
            ("--flannel-backend=of-a-later-k3s",),
            "6443/tcp 10250/tcp 8472/udp 51820-51821/udp 10.42.0.0/16 10.43.0.0/16",
        ),
        (Role.MASTER, ("--flannel-backend=none",), "6443/tcp 10250/tcp 10.42.0.0/16 10.43.0.0/16"),
    ],
)
def test_each_role_lists_its_inbound_ports_and_networks(role: Role, arguments: tuple[str, ...], expected: str) -> None:
    inbound = inbound_of(launch_of(PLANS[role], ServerSettings(args=arguments), AgentSettings(args=arguments)))
    assert " ".join((*inbound.ports, *inbound.networks)) == expected


@pytest.mark.parametrize(
    ("server", "expected"),
    [
        (ServerSettings(embedded_registry=True), "10250/tcp 8472/udp 5001/tcp 6443/tcp 10.42.0.0/16 10.43.0.0/16"),
        (
            ServerSettings(args=("--embedded-registry", "--supervisor-port=9345", "--flannel-backend=none")),
            "10250/tcp 5001/tcp 9345/tcp 10.42.0.0/16 10.43.0.0/16",
        ),
        (
            ServerSettings(args=("--service-cidr=10.9.0.0/16", "--service-cidr=fd43::/112", "--kubelet-arg=port=1")),
            "10250/tcp 8472/udp 10.42.0.0/16 10.9.0.0/16 fd43::/112",
        ),
    ],
)
def test_a_workers_ports_and_networks_follow_the_masters_flags(server: ServerSettings, expected: str) -> None:
    inbound = inbound_of(launch_of(PLANS[Role.WORKER], server, AgentSettings()))
    assert (" ".join((*inbound.ports, *inbound.networks)), inbound.api) == (expected, ())


def test_doctor_reports_port_conflicts_only_for_roles_this_node_can_have(
    tmp_path: Path,
) -> None:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        held.listen()
        (tmp_path / "proc").symlink_to("/proc")
        server = ServerSettings(args=(f"--https-listen-port={held.getsockname()[1]}",))
        agent = AgentSettings(args=(f"--kubelet-arg=port={free_port()}", f"--lb-server-port={free_port()}"))
        engine = K3sEngine(server, agent, root=tmp_path)
        plans = [PLANS[Role.MASTER], PLANS[Role.WORKER], NodePlan(Role.WORKER, "no token", Attachment())]
        found = engine.examine(plans)[-1]
        assert (found.check, found.verdict) == ("Kubernetes ports", Severity.WRONG)
        assert f"(process {os.getpid()})" in found.message
        assert "https-listen-port" in found.remedy
        Disk(HOME, tmp_path).remember(service="k3s-agent")
        assert engine.examine(plans)[-1].verdict is Severity.OK
        assert engine.examine()[-1].verdict is Severity.OK


@pytest.mark.parametrize(
    ("program", "installs", "verdict"),
    [("/usr/bin/k3s", False, Severity.OK), (None, True, Severity.OK), (None, False, Severity.WRONG)],
)
def test_a_missing_k3s_is_an_error_unless_it_will_be_installed(
    program: str | None, installs: bool, verdict: Severity
) -> None:
    [found, *others] = examine(Path("/"), program, installs=installs)
    assert (found.check, found.verdict) == ("k3s", verdict)
    assert {each.check for each in others} == {"cgroups", "kernel modules"}


def listen_on(root: Path, port: int) -> None:
    """Give a machine's /proc an nginx that listens on a port."""
    (root / "proc/net").mkdir(parents=True)
    (root / "proc/net/tcp").write_text(f"heading\n0: 00000000:{port:04X} 00000000:0000 0A 0:0 0:0 0 0 0 77\n")
    (root / "proc/9/fd").mkdir(parents=True)
    (root / "proc/9/fd/3").symlink_to("socket:[77]")
    (root / "proc/9/stat").write_text("9 (nginx) S 1")


@pytest.mark.parametrize("role", [Role.MASTER, Role.WORKER])
@pytest.mark.parametrize(
    ("port", "argument", "is_found"),
    [
        (80, "--disable=metrics-server", True),
        (443, "--node-label=svccontroller.k3s.cattle.io/enablelb=true", True),
        (8080, "--disable=metrics-server", False),
        (80, "--disable=metrics-server,servicelb", False),
        (80, "--disable traefik", False),
        (80, "--node-label svccontroller.k3s.cattle.io/enablelb=false", False),
    ],
)
def test_a_web_server_is_found_if_servicelb_would_take_its_port(
    tmp_path: Path, role: Role, port: int, argument: str, is_found: bool
) -> None:
    listen_on(tmp_path, port)
    launch = launch_of(PLANS[role], ServerSettings(args=(argument,)), AgentSettings(args=(argument,)))
    found = [(each.verdict, each.code, "nginx" in each.remedy) for each in examine_web_ports(tmp_path, [launch])]
    assert found == [(Severity.WRONG, "web-ports-in-use", True)] * is_found


def test_the_web_ports_are_checked_only_before_the_first_start(tmp_path: Path) -> None:
    def codes() -> set[str]:
        engine = K3sEngine(ServerSettings(), AgentSettings(), root=tmp_path)
        return {each.code for each in engine.examine([PLANS[Role.MASTER]])}

    listen_on(tmp_path, 80)
    assert "web-ports-in-use" in codes()
    (tmp_path / "var/lib/rancher/k3s/server/db").mkdir(parents=True)
    assert "web-ports-in-use" not in codes()

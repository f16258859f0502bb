"""`kairos deploy` names a missing IP version before it changes anything."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from kairos_deploy import ip_versions, ssh
from kairos_deploy.facts import Facts
from kairos_deploy.ip_versions import check_ip_versions
from kairos_deploy.machine import Machine
from kairos_deploy.processes import DeployError, Output

IPV4 = ("has", "ipv4")
IPV6 = ("has", "ipv6")
PRIVATE = ("network", "eth1 0000000A 00FFFFFF")
DOCKER = ("network", "docker0 000011AC 0000FFFF")
SPLIT = "nothing was changed, because pi has only IPv4, and server has only IPv6"


class Login(ssh.Connection):
    """A login through a jump host, unless `dialed` is set."""

    dialed = ""

    async def dialed_address(self):
        return self.dialed


class Cluster:
    """A bridge that knows nodes with these addresses, and has both IP versions itself."""

    def __init__(self, **hosts):
        self.entries = {name: {"hosts": each} for name, each in {"bridge": ["10.9.9.9", "3ffe::9"], **hosts}.items()}

    async def status(self):
        kinds = {name: "operator" if name == "bridge" else "node" for name in self.entries}
        return {"machines": [{"peer": name, "name": name, "kind": kind} for name, kind in kinds.items()]}

    async def get(self, name):
        return {"ledger/vpn": self.entries}[name]


@pytest.fixture(autouse=True)
def laptop(monkeypatch):
    versions = {4, 6}
    for module in (ip_versions, ssh):
        monkeypatch.setattr(module, "routed_versions", lambda: frozenset(versions))
    return versions


async def check(cluster=None, *, nodes=1, has_relays=False, **reports):
    machines = [Machine(Login(name, Path(name)), 6) for name in reports]
    for machine in machines:
        machine.facts = Facts(reports[machine.name])
    config = SimpleNamespace(summary=SimpleNamespace(nodes=nodes, has_relays=has_relays))
    await check_ip_versions(machines, config, cluster, has_cluster=cluster is not None)


async def test_machines_without_a_common_version_are_refused():
    with pytest.raises(DeployError, match=SPLIT):
        await check(pi=[IPV4, DOCKER], server=[IPV6, PRIVATE, DOCKER, ("network", "eth0 zz 1"), ("network", "")])


async def test_a_machine_that_lacks_the_version_of_the_clusters_nodes_is_refused():
    with pytest.raises(DeployError, match=SPLIT):
        await check(Cluster(pi=["192.168.1.7"]), server=[IPV6])


async def test_nothing_is_said_if_something_connects_the_machines(capsys):
    await check(pi=[IPV4], server=[IPV6], both=[IPV4, IPV6])
    await check(pi=[IPV4, PRIVATE], server=[IPV6, PRIVATE])
    await check(pi=[IPV4], server=[IPV6], has_relays=True)
    await check(pi=[IPV4], offline=[])
    await check(Cluster(both=["192.168.1.8", "3ffe::8"]), pi=[IPV4], server=[IPV6])
    await check(Cluster(pi=["10.0.0.7"]), server=[IPV6, PRIVATE])
    assert capsys.readouterr().err == ""


async def test_it_is_only_a_warning_if_an_unknown_machine_may_connect_them(capsys):
    await check(pi=[IPV4], server=[IPV6], nodes=3)
    await check(Cluster(), pi=[IPV4], server=[IPV6])
    assert capsys.readouterr().err.count("Warning: pi has only IPv4") == 2


async def test_a_laptop_without_the_machines_version_is_refused_unless_ssh_reaches_one_directly(laptop, monkeypatch):
    laptop.remove(6)
    with pytest.raises(DeployError, match="this computer has only IPv4, and server has only IPv6"):
        await check(server=[IPV6])
    monkeypatch.setattr(Login, "dialed", "100.64.0.7")
    await check(server=[IPV6])


@pytest.mark.parametrize(
    ("host", "error", "is_named"),
    [
        ("3ffe::1", "Network is unreachable", True),
        ("3ffe::1", "No route to host", True),
        ("3ffe::1", "Address family not supported by protocol", True),
        ("server.example", "Network is unreachable", True),
        ("server.example", "No route to host", False),
        ("192.168.1.7", "No route to host", False),
    ],
)
def test_a_failed_login_names_the_version_that_the_laptop_lacks(laptop, host, error, is_named):
    laptop.remove(6)
    said = ssh._login_error(host, Output(255, "", f"ssh: connect to host {host} port 22: {error}\n"))
    assert ("This computer has no IPv6" in str(said)) == is_named

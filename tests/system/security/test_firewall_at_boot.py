"""`p2p.vpn.firewall` and `p2p.apps.private` close their ports before systemd starts Kubernetes at boot."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from kairos_testing.agents import Agent, Network, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

TIMEOUT = 90.0
SAVED = "/etc/systemd/system/kairos-firewall.service.nft"

# Like Debian's service of that name, but slow.
FLUSH = """\
[Unit]
DefaultDependencies=no
Wants=network-pre.target
Before=network-pre.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'sleep 1; nft flush ruleset'
[Install]
WantedBy=multi-user.target
"""

RECORD_TABLES = "[Service]\nExecStartPre=/bin/sh -c 'nft list tables > /run/new; mv /run/new /run/tables'\n"


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    async with Lab(systemd=True) as lab:
        yield lab


async def sh(machine: Machine, script: str) -> str:
    return (await machine.run("sh", "-ec", script, timeout=TIMEOUT)).stdout


async def run_agent(machine: Machine, config: str) -> None:
    """Run the agent until Kubernetes is ready. It does not start at the next boot, like one that is slow or broken."""
    Agent(machine).configure(config)
    await sh(machine, "kairos install; systemctl restart kairos; systemctl disable kairos")
    await until([Agent(machine)], lambda seen: seen[0]["me"]["engine"] == "ready", TIMEOUT, "a cluster")


async def tables_when_k3s_starts(machine: Machine) -> str:
    await machine.reboot()
    return await sh(machine, "until [ -e /run/tables ]; do sleep 0.1; done; cat /run/tables")


async def leftovers(machine: Machine) -> str:
    return await sh(machine, "(find /etc; systemctl list-units --all) | grep kairos-firewall || true")


@pytest.mark.thorough
async def test_the_ports_are_closed_before_kubernetes_starts_and_nothing_stays_behind(lab: Lab) -> None:
    node, neighbor = await asyncio.gather(lab.add("node"), lab.add("neighbor"))
    install_fake_k3s(node.path("/usr/local/bin"))
    node.path("/etc/systemd/system/flush.service").write_text(FLUSH)
    node.path("/etc/systemd/system/k3s.service.d").mkdir()
    node.path("/etc/systemd/system/k3s.service.d/record.conf").write_text(RECORD_TABLES)
    await sh(node, "systemctl enable flush")
    network = Network.new(1)
    with_firewall = network.cloud_config()
    await run_agent(node, with_firewall)

    assert "kairos_firewall" in await tables_when_k3s_starts(node)
    await neighbor.run("curl", "-sk", "--noproxy", "*", "-m2", f"https://{node.ipv4}:6443", check=False)
    assert "6443" in await sh(node, "nft list set inet kairos_firewall refused_private_tcp")

    node.path(SAVED).write_text("table inet kairos_firewall { damaged")
    assert "kairos_firewall" not in await tables_when_k3s_starts(node)

    await run_agent(node, network.cloud_config(vpn={"firewall": False}, apps={"private": False}))
    assert await leftovers(node) == ""

    await run_agent(node, with_firewall)
    assert "kairos-firewall.service" in await leftovers(node)
    refused = await node.run("kairos", "uninstall", check=False)
    assert (refused.code, "uses Kairos' VPN, so it fails at its next start" in refused.stderr) == (1, True)
    await sh(node, "test -e /etc/systemd/system/kairos.service; kairos uninstall --yes")
    assert "kairos_firewall" in await tables_when_k3s_starts(node)
    await sh(node, "kairos uninstall --purge --yes")
    assert await leftovers(node) == ""
    assert "kairos_firewall" not in await sh(node, "nft list tables")

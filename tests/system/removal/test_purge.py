"""`kairos uninstall --purge --state DIRECTORY` after an agent with all features was killed."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import pytest

from kairos_sdk.firewall.port_filter import FORMER_MARKER
from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[3]
STATE = "/var/lib/elsewhere"
ENVIRONMENT = {"KAIROS_OPERATOR_KEY": "/run/operator.key", "PYTHONPATH": "/run/plugin"}

PLUGIN = """
from kairos_core import Job, hookimpl
from kairos_core.agent.state_files import plugin_directory

class Photos(Job):
    async def run(self, host):
        directory = plugin_directory(host.state_directory, "photos")
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "first").touch()

@hookimpl
def register_job(register):
    register("photos", Photos)
"""

LEFT_BEHIND = {"kairos_isolation", "kairos_host_isolation", "kairos_apps"}
"""The tables of a drill, and one of 0.9.0."""


def tables_in_the_source() -> set[str]:
    """Return the names, or their beginnings, of the nftables tables that a node with k3s can have."""
    packages = [*ROOT.glob("kairos_*"), *ROOT.glob("plugins/*/kairos_*")]
    others = ("kairos_engine_kubeadm", "kairos_deploy")  # the table in the user data is cloud-init's
    files = [file for package in packages if package.name not in others for file in package.rglob("*.py")]
    name = re.compile(r'(?:\b(?:inet|ip|ip6|arp|bridge|netdev) |TABLE\w* = ")(kairos_\w+)')
    return {found for file in files for found in name.findall(file.read_text())}


async def tables(machine: Machine) -> list[str]:
    return re.findall(r"^table \w+ (kairos\w*)", (await machine.run("nft", "list", "tables")).stdout, re.MULTILINE)


def install_plugin(machine: Machine) -> None:
    metadata = machine.path("/run/plugin/acme_photos-1.dist-info")
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: acme-photos\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[kairos.plugins]\nacme_photos = acme_photos\n")
    machine.path("/run/plugin/acme_photos.py").write_text(PLUGIN)


async def test_a_purge_leaves_no_table_and_only_the_users_files() -> None:
    network = Network.new(1, operator=True)
    async with Lab(1) as lab:
        install_engine(lab)
        [machine] = lab.machines
        agent = Agent(machine)
        state = machine.path(STATE)
        state.mkdir()
        (state / "earlier.txt").touch()
        install_plugin(machine)
        machine.path("/run/operator.key").write_text(network.operator_key)
        features = {"dns": True, "vpn": {"exit_node": True, "firewall": True}, "apps": {"private": True}}
        agent.configure(network.cloud_config(**features))
        agent.process = await machine.start("kairos", "start", "--config", CONFIG, "--state", STATE, env=ENVIRONMENT)
        await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 90, "a cluster")
        guest = ("vpn", "peer", "add", "phone", "--generate-key", "--output", "/run/phone.conf")
        await machine.run("kairos", *guest, env=ENVIRONMENT)

        async def has_every_table() -> None:
            present = await tables(machine)
            if missing := [each for each in expected if not any(name.startswith(each) for name in present)]:
                raise LabError(f"turn on the feature that loads {missing} in this test")

        expected = tables_in_the_source() - LEFT_BEHIND
        assert len(expected) >= 5
        await eventually(has_every_table, 60)
        assert (state / "kairos-plugins/photos/first").exists()
        (state / "later.txt").touch()
        await agent.stop(signal.SIGKILL)
        for marker in ("drill", FORMER_MARKER):
            (state / marker).touch()
        for name in LEFT_BEHIND:
            await machine.run("nft", f"add table inet {name}")

        # The plugin is not installed for this command.
        await machine.run("kairos", "uninstall", "--purge", "--yes", "--state", STATE, timeout=90)

        assert await tables(machine) == []
        assert sorted(path.name for path in state.iterdir()) == ["earlier.txt", "later.txt"]

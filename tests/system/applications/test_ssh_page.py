"""The commands of docs/how-to/forward-a-port.md log in to a real sshd, in one LAN and across two NATs."""

from __future__ import annotations

import re
import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from kairos_testing.agents import Network, launch, until
from kairos_testing.isolation import ISOLATED
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, Machine, Process
from kairos_testing.lab.site import Router, add_site
from kairos_testing.lab.sshd import add_user

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

PAGE = (Path(__file__).parents[3] / "docs/how-to/forward-a-port.md").read_text()
SECTION = PAGE.partition("\n## SSH to a node\n")[2].partition("\n## ")[0]
AS_NOBODY = Path(__file__).parents[1] / "as_nobody.sh"
UID = 65534  # the user of as_nobody.sh
TIMEOUT = 120.0
SUDOERS = f"""\
Defaults env_keep += "{" ".join(ISOLATED)}"
Defaults secure_path = "/usr/sbin:/usr/bin:/sbin:/bin"
admin ALL=(ALL) NOPASSWD: ALL
"""


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", SECTION, re.DOTALL)


def commands() -> list[str]:
    return [line.partition("#")[0].strip() for block in blocks("sh") for line in block.splitlines()]


@dataclass(frozen=True)
class Laptop:
    """Runs commands as a user without root."""

    machine: Machine
    home: str

    def write(self, name: str, text: str) -> None:
        path = self.machine.path(f"{self.home}/{name}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def _command(self, script: str) -> tuple[str, ...]:
        variables = f"HOME={self.home} XDG_RUNTIME_DIR=/run/user"
        shell = ("sh", "-c", f"export {variables}; cd; {script}")
        return ("unshare", "--mount", "sh", str(AS_NOBODY), "true", sys.base_prefix, *shell)

    async def run(self, script: str) -> str:
        return (await self.machine.run(*self._command(script), env=ISOLATED, timeout=TIMEOUT)).stdout.strip()

    async def start(self, script: str, log: str) -> Process:
        return await self.machine.start(*self._command(f"exec {script}"), env=ISOLATED, log=log)


async def prepare_laptop(machine: Machine, cloud_config: str) -> Laptop:
    laptop = Laptop(machine, await add_user(machine, "admin", UID))
    machine.path("/etc/sudoers").write_text(SUDOERS)
    laptop.write(".config/kairos/kairos.yaml", cloud_config)
    laptop.write("notes.txt", "from the laptop\n")
    await machine.run("chown", "-R", str(UID), laptop.home)
    await machine.run("install", "-d", "-m700", f"-o{UID}", "/run/user")
    await laptop.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
    return laptop


async def start_sshd(node: Machine) -> str:
    """Start sshd without systemd, and return the host key."""
    sshd = shutil.which("sshd", path="/usr/sbin:/usr/bin")
    assert sshd, "this test needs openssh-server"
    await node.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "/etc/ssh/lab_key")
    await node.run("mkdir", "-p", "/run/sshd")
    node.path("/etc/ssh/lab_config").write_text("HostKey /etc/ssh/lab_key\nUsePAM no\nSubsystem sftp internal-sftp\n")
    await node.start(sshd, "-D", "-e", "-f", "/etc/ssh/lab_config", log="sshd")
    return node.path("/etc/ssh/lab_key.pub").read_text()


async def follow_the_page(node: Machine, machine: Machine, **p2p: object) -> None:
    forward, forwarded_ssh, short_ssh, scp, bridge, vpn_ssh = commands()
    network = Network.new(1)
    agents = await launch([node], network, role="none", dns=True, **p2p)
    laptop = await prepare_laptop(machine, network.cloud_config(dns=True, **p2p))
    home = await add_user(node, "pi", 4242, await laptop.run("cat .ssh/id_ed25519.pub"))
    # One entry must serve all commands: ssh refuses an unknown host key when it cannot ask.
    laptop.write(".ssh/known_hosts", f"node-2.kairos {await start_sshd(node)}")
    await until(agents, lambda seen: seen[0]["me"]["address"], TIMEOUT, "a VPN address")

    async def wait_for_login(ssh: str) -> None:
        script = f"{ssh} {shlex.quote('echo $(id -un)@$(hostname)')}"
        assert await eventually(lambda: laptop.run(script), TIMEOUT) == "pi@node-2"

    running = await laptop.start(forward, "forward")
    await wait_for_login(forwarded_ssh)
    laptop.write(".ssh/config", *blocks("text"))
    assert await laptop.run(f"{short_ssh} hostname") == "node-2"
    await laptop.run(scp)
    assert node.path(f"{home}/notes.txt").read_text() == "from the laptop\n"
    await running.kill()

    await laptop.start(bridge, "bridge")
    await wait_for_login(vpn_ssh)


async def test_the_ssh_commands_work_in_one_lan(lab: Lab) -> None:
    await follow_the_page(await lab.add("node-2"), await lab.add("laptop"))


async def test_the_ssh_commands_work_through_a_relay_between_two_symmetric_nats(lab: Lab) -> None:
    server = await lab.add("public")
    await server.start("kairos", "relay", log="relay")
    node = await add_site(lab, "node-2", router=Router.SYMMETRIC)
    laptop = await add_site(lab, "laptop", router=Router.SYMMETRIC)
    [settings] = blocks("yaml")
    p2p = yaml.safe_load(settings.replace("relay.example", server.ipv4))["p2p"]
    await follow_the_page(node, laptop, **p2p)


async def test_the_ssh_commands_work_between_two_ordinary_nats_with_only_a_dht(lab: Lab) -> None:
    server = await lab.add("public")
    await server.start("kairos", "relay", log="relay")  # it also serves a DHT, which replaces the public one
    node = await add_site(lab, "node-2")
    laptop = await add_site(lab, "laptop")
    await follow_the_page(node, laptop, bootstrap=[f"{server.ipv4}:443"], plugins={"disabled": ["discovery_relay"]})

"""The files and commands of upstream Kairos' documentation work unchanged, on blank machines and with a real sudo."""

import json
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.isolation import ISOLATED
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.sshd import add_user
from kairos_testing.lifecycle.fake_k3s import FakeK3s

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

STABLE, LATER_STABLE = "v1.33.4+k3s1", "v1.34.1+k3s1"
TIMEOUT = 300.0
UID = 65534  # the user of as_nobody.sh
AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "as_nobody.sh"), "true", sys.base_prefix)

SMALLEST_FILE = """\
#cloud-config
hostname: "kubevip-{{ trunc 4 .MachineID }}"

users:
- name: "kairos"
  passwd: "kairos"
  ssh_authorized_keys:
  - github:USER
p2p:
 network_token: "TOKEN"
"""

OLDEST_FILE = """\
kairos:
  network_token: "TOKEN"
  network_id: "dev"
  role: "ROLE"
"""

SUDOERS = f"""\
Defaults env_keep += "{" ".join(ISOLATED)}"
Defaults secure_path = "{sys.prefix}/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
admin ALL=(ALL) NOPASSWD: ALL
"""


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    """A lab with systemd, in which a directory stands in for k3s' servers."""
    async with Lab(systemd=True) as lab:
        mirror = lab.directory / "mirror"
        for version in (STABLE, LATER_STABLE):
            (mirror / version).mkdir(parents=True)
            FakeK3s().release(version, mirror / version)
        (mirror / "stable").write_text(STABLE)
        lab.environment |= dict.fromkeys(("KAIROS_K3S_URL", "KAIROS_K3S_CHANNEL_URL"), mirror.as_uri())
        yield lab


async def add_blank(lab: Lab, name: str) -> Machine:
    machine = await lab.add(name)
    await machine.run("rm", "-f", "/usr/local/bin/k3s", "/usr/local/bin/kubectl")  # in the overlay
    return machine


async def install(machine: Machine, file: str) -> Agent:
    agent = Agent(machine)
    agent.configure(file)
    machine.path(CONFIG).chmod(0o600)
    await machine.run("kairos", "install", timeout=TIMEOUT)
    return agent


async def until_ready(agents: list[Agent]) -> list[str]:
    """Return the roles."""
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "ready")
    return [each["me"]["role"] for each in seen]


class User:
    """Types commands on a machine without root, and may use sudo."""

    def __init__(self, machine: Machine, home: str) -> None:
        self.machine = machine
        self.home = home
        machine.path("/etc/sudoers").write_text(SUDOERS)

    def shell(self, line: str) -> tuple[str, ...]:
        return (*AS_NOBODY, "sh", "-c", f"export HOME={self.home}; cd; {line}")

    async def type(self, line: str) -> str:
        return (await self.machine.run(*self.shell(line), timeout=TIMEOUT)).stdout


def versions(listed: str) -> list[str]:
    return [each["status"]["nodeInfo"]["kubeletVersion"] for each in json.loads(listed)["items"]]


async def test_the_smallest_file_and_a_bridge_with_sudo_lead_to_kubectl(lab: Lab) -> None:
    laptop = await add_blank(lab, "laptop")
    install_fake_k3s(laptop.path("/usr/local/bin"))  # as its kubectl
    user = User(laptop, await add_user(laptop, "admin", UID))
    token = (await user.type("kairos generate-token")).strip()
    file = SMALLEST_FILE.replace("TOKEN", token)
    agents = [await install(await add_blank(lab, name), file) for name in ("one", "two")]
    roles = await until_ready(agents)
    assert sorted(roles) == ["master", "worker"]

    (lab.directory / "mirror/stable").write_text(LATER_STABLE)
    later = await install(await add_blank(lab, "three"), file)
    assert await until_ready([later]) == ["worker"]
    assert (await later.machine.run("ss", "-Hlun", "sport = :7376")).stdout

    await laptop.start(*user.shell(f"exec sudo kairos bridge --network-token {token}"), log="bridge")
    status = "curl -sSf --noproxy '*' http://localhost:8080/api/v1/status"
    await eventually(lambda: user.type(f'{status} | grep -q \'"role": *"master"\''), TIMEOUT)
    await user.type("kairos get-kubeconfig > kubeconfig")
    get_nodes = "k3s kubectl --kubeconfig kubeconfig get nodes --output=json"
    listed = await eventually(lambda: laptop.run("sh", "-c", f"cd {user.home}; {get_nodes}"), TIMEOUT)
    assert versions(listed.stdout) == [STABLE] * 3
    stranger = ("setpriv", "--reuid=4242", "--regid=4242", "--clear-groups")
    assert (await laptop.run(*stranger, "test", "-w", "/run/kairos/api.sock", check=False)).code == 1

    master = agents[roles.index("master")].machine
    assert "server:" in master.path("/etc/rancher/k3s/k3s.yaml").read_text()
    await master.run("ln", "-sf", "k3s", "/usr/local/bin/kubectl")  # Kairos makes none if the host has a kubectl
    user = User(master, await add_user(master, "admin", UID))
    said = await user.type("sudo kairos get-kubeconfig --merge 2>&1")
    assert f"export KUBECONFIG={user.home}/.kube/config" in said
    assert "server:" in await user.type("touch .kube/config.lock && cat .kube/config")


async def test_a_blank_worker_gets_the_version_of_a_master_that_has_its_own_k3s(lab: Lab) -> None:
    (lab.directory / "mirror/stable").write_text(LATER_STABLE)
    master, worker = await add_blank(lab, "master"), await add_blank(lab, "worker")
    install_fake_k3s(master.path("/usr/local/bin"), version=STABLE)
    file = OLDEST_FILE.replace("TOKEN", (await master.run("kairos", "generate-token")).stdout.strip())
    agents = [
        await install(worker, file.replace("ROLE", "worker")),
        await install(master, file.replace("ROLE", "master")),
    ]
    assert await until_ready(agents) == ["worker", "master"]
    assert versions((await master.run("k3s", "kubectl", "get", "nodes", "--output=json")).stdout) == [STABLE] * 2

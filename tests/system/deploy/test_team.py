"""By the commands of "Work in a team", Bob joins Alice's cluster, and then ends her access."""

import json
import os
import re
import shutil
import sys

import pytest

from kairos_testing.isolation import ISOLATED
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.sshd import add_user, start_sshd
from kairos_testing.lifecycle.archives import build_name, write_archive
from kairos_testing.small_s3 import SmallS3
from kairos_testing.ssh_site import ARCH, K3S, ROOT, TIMEOUT, UID

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1800)]

PAGES = "".join((ROOT / page).read_text() for page in ("docs/how-to/team.md", "docs/how-to/operator-key.md"))
HOME = "/var/lib/kairos/home"
FILES = f"{HOME}/.config/kairos"
NODES = ("node-1", "node-2", "node-3")


def blocks_below(heading):
    """Return the blocks of commands below a heading of the page."""
    section = re.search(rf"(?ms)^#+ {heading}$(.*?)^#", PAGES)[1]
    return [
        [line.strip() for line in each.strip().splitlines()] for each in re.findall(r"(?s)```sh\n(.*?)```", section)
    ]


class Administrator:
    """A person with a laptop, and an SSH key for the user pi."""

    def __init__(self, lab, machine):
        self.machine = machine
        self.directory = lab.directory / f"{machine.name}-files"
        self.access_key = {}

    @classmethod
    async def add(cls, lab, name):
        self = cls(lab, await lab.add(name))
        self.machine.path(HOME).mkdir(parents=True)
        self.directory.mkdir()
        await self.machine.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", f"{self.directory}/key")
        for program, line in {
            "ssh": f'{shutil.which("ssh")} -F {lab.directory}/ssh -i {self.directory}/key "$@"',
            "kubectl": f'{sys.executable} -m kairos_testing.k3s kubectl --kubeconfig {HOME}/.kube/config "$1" "$2"',
        }.items():
            (self.directory / program).write_text(f"#!/bin/sh\nexec {line}\n")
            (self.directory / program).chmod(0o755)
        return self

    @property
    def public_key(self):
        return (self.directory / "key.pub").read_text()

    async def sh(self, line, *, typed="", check=True):
        """Run a line, and return what it prints. With `check=None`, it must fail."""
        env = {"HOME": HOME, "XDG_CONFIG_HOME": f"{HOME}/.config", "XDG_CACHE_HOME": f"{HOME}/.cache"}
        env |= {"PIP_NO_INDEX": "1", "TYPED": typed, **self.access_key}
        path = f"{self.directory}:{os.path.dirname(sys.executable)}:$PATH"
        script = f'PATH={path}; cd; printf %s "$TYPED" | {{ {line}\n}}'
        done = await self.machine.run("sh", "-c", script, env=env, check=False, timeout=TIMEOUT)
        print(f"{self.machine.name}$ {line} [exit {done.code}]\n{done.stderr}{done.stdout}")
        assert check is False or bool(done.code) == (check is None), done.stderr
        return done.stderr + done.stdout

    async def follow(self, lines, sender):
        """Get the cluster's file and the recovery phrase from a colleague, and run commands of the page."""
        shutil.copy(sender.machine.path(f"{FILES}/kairos.yaml"), self.machine.path(HOME))
        for line in lines:
            await self.sh(line, typed=sender.machine.path(f"{FILES}/operator.key").read_text())

    async def until_said(self, line, text):
        async def look():
            if text not in await self.sh(line, check=False):
                raise LabError(f"{line} does not say {text!r}")

        await eventually(look, TIMEOUT)


async def add_nodes(lab, public_keys):
    nodes = []
    config = f"User pi\nUserKnownHostsFile {lab.directory}/hosts\n"
    hosts = ""
    for name in NODES:
        nodes.append(node := await lab.add(name))
        install_fake_k3s(node.path("/usr/local/bin"), version=K3S)
        home = await add_user(node, "pi", UID, public_keys)
        node.path("/etc/isolated").write_text("".join(f"{name}={value}\n" for name, value in ISOLATED.items()))
        node.path("/etc/sudoers").write_text("Defaults env_file=/etc/isolated\npi ALL=(ALL) NOPASSWD: ALL\n")
        hosts += await start_sshd(node)
        config += f"Host {name}\n  HostName {node.ipv4}\n"
    (lab.directory / "ssh").write_text(config)
    (lab.directory / "hosts").write_text(hosts)
    return nodes, f"{home}/.ssh/authorized_keys"


async def set_up(lab, alice, server):
    """Alice makes a cluster with much that depends on her key. Return the ID of a backup."""
    release = write_archive(lab.directory / "release", f"{build_name(1)}-linux-{ARCH}").parent
    await alice.sh(f"kairos deploy {' '.join(NODES)} --release {release} --k3s-version {K3S} --masters 1")
    await alice.sh("kairos rotate --yes")
    await alice.sh("echo 'p2p: {images: {quota_mb: 4321}}' >more.yaml; kairos apply more.yaml --role master --yes")
    server.add_key("ALICE", "the-first-secret")
    alice.access_key = {"AWS_ACCESS_KEY_ID": "ALICE", "AWS_SECRET_ACCESS_KEY": "the-first-secret"}
    said = await alice.sh(f"kairos backup mirror s3://bucket/home --endpoint {server.endpoint} --yes")
    await alice.sh("kairos vpn peer add tablet --via node-1 --generate-key --output tablet.conf")
    await alice.sh("kairos get-kubeconfig --direct >admin.yaml")
    return re.search(r"and the backup (\w+)", said)[1]


@pytest.mark.remedy("kairos operator adopt")
async def test_a_second_administrator_joins_and_locks_out_the_first():
    async with Lab(systemd=True) as lab:
        alice, bob, carol = [await Administrator.add(lab, name) for name in ("alice", "bob", "carol")]
        nodes, authorized_keys = await add_nodes(lab, alice.public_key + bob.public_key)
        server = await SmallS3.start(await lab.add("s3"))
        earlier = await set_up(lab, alice, server)
        [join] = blocks_below("Add an administrator")
        await bob.follow(join, alice)
        await carol.follow(join, alice)
        assert "node-3" in await bob.sh("kubectl get nodes")

        machines = json.loads(await bob.sh("kairos status --json"))["machines"]
        workers = sorted(each["name"] for each in machines if each["role"] == "worker")
        for node in nodes:
            node.path(authorized_keys).write_text(bob.public_key)
        absent = nodes[NODES.index(workers[0])]
        await absent.power_off()
        await remove_alice(bob, [name for name in NODES if name != absent.name], workers)
        await absent.power_on()
        await bob.until_said(f"ssh {absent.name} sudo /opt/kairos/current/bin/kairos operator orders", "KIND")
        await bob.sh(f"kairos operator adopt {absent.name} --yes")
        assert "have not confirmed the new key" not in await bob.sh("kairos operator adopt")

        await carol.follow(blocks_below("Remove an administrator")[1], bob)
        carol.machine.path(f"{FILES}/operator.key.old-1").unlink()
        assert "4321" in await carol.sh("kairos apply --dry-run")
        assert "node-3" in await carol.sh("kubectl get nodes")
        await check_alice_is_out(alice, bob)
        await check_backups(alice, bob, server, earlier)
        await bob.until_said("kairos status --json", '"verdict": "ok"')


async def remove_alice(bob, online, workers):
    [create, adopt], _ = blocks_below("Remove an administrator")
    await bob.sh(create)
    assert "still trusts the former key" in await bob.sh("kairos operator adopt --yes", check=None)
    [master] = set(NODES) - set(workers)
    assert f"keep the former key: {workers[1]}" in await bob.sh(f"kairos operator adopt {master} --yes", check=None)
    adopt = adopt.replace("USER@HOST...", " ".join(online))
    await bob.until_said("kairos status", "offline")
    assert "Are these orders" in await bob.sh(adopt, typed="y\nn\n", check=None)  # the machines have switched
    await bob.sh(create)  # he starts again from the top
    said = await bob.sh(f"{adopt} --yes")
    _, _, remaining = said.partition("Whoever has the former key still has:")
    for line in re.search(r"(?s)still has:\n(.*?)```", PAGES)[1].splitlines():
        assert line.strip(" …") in remaining
    assert f"have not confirmed the new key: {workers[0]}" in remaining
    assert "kairos vpn peer remove tablet" in remaining


async def check_alice_is_out(alice, bob):
    await alice.sh("ssh node-1 true", check=None)
    before = await bob.sh("kairos operator orders | grep -E '^(era|lead|role) '")
    for _ in ("with her own file", "with the new one"):
        for line in ("role spare node-2", "rotate --yes"):
            await alice.sh(f"kairos {line}", check=None)
        await alice.sh("kairos backup download --timeout 10", check=None)
        await alice.sh("timeout 20 kubectl get nodes", check=None)
        shutil.copy(bob.machine.path(f"{FILES}/kairos.yaml"), alice.machine.path(FILES))
        await alice.machine.power_off()  # so that her next bridge reads that file
        await alice.machine.power_on()
    assert await bob.sh("kairos operator orders | grep -E '^(era|lead|role) '") == before


async def check_backups(alice, bob, server, earlier):
    """Bob reads all backups. Alice reads the earlier ones, until Bob follows the advice about the access key."""
    listing = f"kairos backup list s3://bucket/home --endpoint {server.endpoint}"
    server.add_key("BOB", "the-second-secret")
    bob.access_key = {"AWS_ACCESS_KEY_ID": "BOB", "AWS_SECRET_ACCESS_KEY": "the-second-secret"}
    later = re.search(r"and the backup (\w+)", await bob.sh("kairos backup mirror s3://bucket/home --yes"))[1]
    assert later in await bob.sh(listing)
    [[with_former_key]] = blocks_below("Keep the former key")
    assert earlier in await bob.sh(with_former_key.replace("https://s3.example.com", server.endpoint))
    seen = await alice.sh(listing)
    assert (earlier in seen, later in seen) == (True, False)
    server.remove_key("ALICE")
    await alice.sh(listing, check=None)

    await bob.sh(f"kairos backup key {earlier} >/dev/null")
    assert "4321" in await bob.sh("kairos apply --dry-run")
    # Kubernetes cannot revoke a certificate.
    kubectl = f"{sys.executable} -m kairos_testing.k3s kubectl --kubeconfig"
    await alice.sh(f"timeout 10 {kubectl} admin.yaml get nodes", check=None)
    await bob.sh("ssh node-1 'cat >admin.yaml'", typed=alice.machine.path(f"{HOME}/admin.yaml").read_text())
    assert "node-3" in await bob.sh(f"ssh node-1 sudo {kubectl} admin.yaml get nodes")

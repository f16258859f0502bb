"""The README's way with one file on each machine, as printed: real sudo and systemd, no SSH, a laptop without root."""

from __future__ import annotations

import asyncio
import re
import shutil
import sys

import pytest
import yaml

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import LabError, Machine, Output
from kairos_testing.lab.sshd import HOMES, add_user
from kairos_testing.ssh_site import ARCH, ROOT, TIMEOUT, UID, Site

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]

NAMES = ["node-1", "node-2", "node-3"]
FILE = ".config/kairos/kairos.yaml"

_FIREWALL = "add table inet own; add chain inet own in { type filter hook input priority 0; policy drop; }"

_SUDOERS = """\
Defaults secure_path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
pi ALL=(ALL) NOPASSWD: ALL
"""


def blocks(page: str, heading: str, language: str) -> list[str]:
    section = (ROOT / page).read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


class Steps:
    """The README's commands, and those of the how-to that get Kairos and the file onto a machine."""

    def __init__(self) -> None:
        [commands] = blocks("README.md", "With one file on each machine", "sh")
        [self.file] = blocks("README.md", "With one file on each machine", "yaml")
        self.init, self.install, self.connect = commands.splitlines()
        laptop, machine, end = blocks("docs/how-to/install-as-a-service.md", "From the token to kubectl", "sh")
        first, *gather = laptop.replace("amd64", ARCH).splitlines()
        *unpack, last = machine.splitlines()
        self.gather = "\n".join(["set -e", *gather])
        self.unpack = "\n".join(["set -e", *unpack])
        in_readme = [line.partition("#")[0].strip() for line in commands.splitlines()]
        assert in_readme == [first, last, " && ".join(end.splitlines())]


async def add_blank_machines(site: Site) -> None:
    for name in NAMES:
        machine = await site.lab.add(name)
        await machine.run("rm", "-rf", "/opt/kairos", "/usr/local/bin/kairos", "/usr/local/bin/k3s")  # in the overlay
        await add_user(machine, "pi", UID)
        machine.path("/etc/sudoers").write_text(_SUDOERS)
        site.machines.append(machine)


async def serve_k3s(site: Site) -> str:
    """Let the laptop stand in for GitHub, and return the URL."""
    url = f"http://{site.laptop.ipv4}:8000"
    await site.laptop.start(sys.executable, "-m", "http.server", "--directory", f"{site.home}/mirror", "8000")
    probe = f"import urllib.request; urllib.request.urlopen('{url}')"
    await eventually(lambda: site.laptop.run(sys.executable, "-c", probe), TIMEOUT)
    site.env |= {"KAIROS_K3S_URL": url, "KAIROS_K3S_CHANNEL_URL": url}
    return url


async def type_on(machine: Machine, script: str) -> Output:
    as_pi = ("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups")
    return await machine.run(*as_pi, "sh", "-c", f"cd {HOMES}/pi/for-machines\n{script}", timeout=TIMEOUT)


async def bring_files(site: Site, steps: Steps) -> None:
    await site.sh(steps.gather)
    for machine in site.machines:
        await asyncio.to_thread(shutil.copytree, site.file("for-machines"), machine.path(f"{HOMES}/pi/for-machines"))
        await type_on(machine, steps.unpack)


async def connect(site: Site, steps: Steps) -> None:
    async def all_are_ready() -> None:
        listed = (await site.sh("kubectl get nodes")).stdout
        if sorted(re.findall(r"^(\S+) +Ready\b", listed, re.MULTILINE)) != NAMES:
            raise LabError(f"not all nodes are ready:\n{listed}")

    assert "node-" in (await site.sh(steps.connect)).stdout
    await eventually(all_are_ready, TIMEOUT)


async def follow_the_readme(site: Site) -> None:
    steps = Steps()
    await serve_k3s(site)
    assert "sudo kairos install" in (await site.sh(steps.init)).stderr
    await bring_files(site, steps)
    for machine in site.machines:
        said = (await type_on(machine, steps.install)).stderr
        assert said.splitlines() == [
            "A new cluster starts when at least 2 machines run with this file.",
            f"Next, on your laptop: {steps.connect.partition(' && ')[0]}",
        ]
    await connect(site, steps)


async def test_the_readme_forms_a_cluster_without_ssh(site: Site) -> None:
    await add_blank_machines(site)
    site.publish_fake_k3s()
    await follow_the_readme(site)
    again = await type_on(site.machines[0], "sudo kairos install")
    assert (again.stdout, again.stderr) == ("nothing to change\n", "")


@pytest.mark.kubernetes
async def test_the_readme_forms_real_kubernetes_without_ssh(site: Site) -> None:
    await add_blank_machines(site)
    site.mirror.mkdir()
    await site.install_kubernetes(await asyncio.to_thread(selected_distribution))
    await follow_the_readme(site)


async def test_the_readmes_few_lines_are_enough_and_install_names_what_is_missing(site: Site) -> None:
    steps = Steps()
    await add_blank_machines(site)
    site.publish_fake_k3s()
    url = await serve_k3s(site)
    token = (await site.sh("kairos generate-token --nodes 3")).stdout.strip()
    text = steps.file.replace("…", token)
    await site.sh(f"mkdir -p .config/kairos && install -m 600 /dev/null {FILE}")
    site.file(FILE).write_text(text)
    await bring_files(site, steps)
    *others, last = site.machines
    mirror = yaml.safe_dump({"k3s": {"install": {"url": url, "channel_url": url}}})
    for machine in others:
        machine.path("/etc/kairos/lab.yaml").write_text(mirror)
        assert "Warning" not in (await type_on(machine, steps.install)).stderr

    last.path("/etc/kairos/kairos.yaml").write_text(text.partition("k3s:")[0])
    await last.run("nft", _FIREWALL)
    *warnings, advice = (await type_on(last, steps.install)).stderr.splitlines()
    assert any("k3s is not installed" in line for line in warnings)
    assert any("7373" in line for line in warnings)
    assert not last.path("/usr/local/bin/k3s").exists()

    last.path("/etc/kairos/kairos.yaml").write_text(text)
    last.path("/etc/kairos/lab.yaml").write_text(mirror)
    await last.run("nft", "delete table inet own")
    await last.run("sh", "-c", advice.partition("run as root: ")[2], check=False, timeout=TIMEOUT)
    await connect(site, steps)

    site.file(FILE).write_text(text.replace("p2p:\n", "p2p:\n  network_id: garage\n"))
    for command in ("get-kubeconfig", "doctor", "open", "credential"):  # kubectl runs the last one
        done = await site.sh(f"kairos {command}", check=False)
        assert done.code == 1
        assert (done.stdout + done.stderr).count("set p2p.network_id to kairos") == 1

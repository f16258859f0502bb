"""The README's way with one file on each machine, as printed: real sudo and systemd, no SSH, a laptop without root."""

import asyncio
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from kairos_deploy.installer.contents import DAY, pack_installer, read_cluster

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import LabError, Machine, Output
from kairos_testing.lab.sshd import HOMES, add_user
from kairos_testing.ssh_site import ARCH, ROOT, TIMEOUT, UID, Site
from tests.system.deploy.test_deploy import ON_A_TERMINAL, snapshot
from tests.system.deploy.test_raspberry_pi import BOOKWORM, CMDLINE, LINE, WORD, RaspberryPi

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

NAMES = ["node-1", "node-2", "node-3"]
FILE = ".config/kairos/kairos.yaml"
INSTALLER = "kairos-home.sh"
COPY = f"{HOMES}/pi/{INSTALLER}"

OPEN_FIREWALL = "Open the firewall"
REBOOT = "reboot this machine"

_FIREWALL = """\
add table inet own; add chain inet own in { type filter hook input priority 0; policy drop; }
add rule inet own in iif lo accept; add rule inet own in ct state established,related accept
add rule inet own in meta l4proto ipv6-icmp accept
"""

_CUT_OFF = """\
add table inet cut; add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in iif eth0 drop
"""

_SUDOERS = """\
Defaults secure_path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
pi ALL=(ALL) NOPASSWD: ALL
"""

_AS_BOOTED_BY_THE_FIRMWARE = """\
mount --bind /run/pi/cmdline /proc/cmdline && mount --bind /run/pi/cgroup /sys/fs/cgroup && exec "$@"
"""


def blocks(page: str, heading: str, language: str) -> list[str]:
    section = (ROOT / page).read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


class Steps:
    """The README's commands."""

    def __init__(self) -> None:
        [commands] = blocks("README.md", "From a clone to a cluster", "sh")
        lines = [line.partition("#")[0].strip() for line in commands.splitlines()]
        self.set_up, self.init, self.install, self.connect, self.check = lines
        typed = [self.set_up, self.init, *[self.install] * len(NAMES), self.connect]
        assert len(typed) <= 6
        assert not re.search(r"[;&|]", "".join(typed))


@pytest.fixture(scope="module")
def index() -> Iterator[Path]:
    """A directory with the wheels that pip would download on the laptop."""
    projects = (ROOT / "pyproject.toml", *ROOT.glob("plugins/*/pyproject.toml"))
    declared = {each for file in projects for each in tomllib.loads(file.read_text())["project"]["dependencies"]}
    requirements = [each for each in declared if not each.startswith("kairos-")]
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        pip = (sys.executable, "-m", "pip", "wheel", "--quiet", f"--wheel-dir={name}", f"-c{ROOT}/constraints.txt")
        subprocess.run([*pip, "hatchling", *requirements], check=True)
        yield Path(name)


@pytest.fixture
async def site(site: Site, archive_for: Callable[[str], Path]) -> Site:
    """A laptop that can build Kairos for both architectures."""
    await site.share_archive(await asyncio.to_thread(archive_for, {"amd64": "arm64", "arm64": "amd64"}[ARCH]))
    return site


async def add_blank_machine(site: Site, name: str) -> Machine:
    machine = await site.lab.add(name)
    await machine.run("rm", "-rf", "/opt/kairos", "/usr/local/bin/kairos", "/usr/local/bin/k3s")  # in the overlay
    await add_user(machine, "pi", UID)
    machine.path("/etc/sudoers").write_text(_SUDOERS)
    site.machines.append(machine)
    return machine


async def serve_k3s(site: Site) -> str:
    """Let the laptop stand in for GitHub, and return the URL."""
    url = f"http://{site.laptop.ipv4}:8000"
    await site.laptop.start(sys.executable, "-m", "http.server", "--directory", f"{site.home}/mirror", "8000")
    probe = f"import urllib.request; urllib.request.urlopen('{url}')"
    await eventually(lambda: site.laptop.run(sys.executable, "-c", probe), TIMEOUT)
    site.env |= {"KAIROS_K3S_URL": url, "KAIROS_K3S_CHANNEL_URL": url}
    return url


async def copy_to(machine: Machine, installer: Path) -> None:
    """Copy the file as a web browser does: every user can read it."""
    await asyncio.to_thread(shutil.copyfile, installer, machine.path(COPY))
    await machine.run("sh", "-ec", f"chown pi {COPY}; chmod 644 {COPY}")


async def type_on(machine: Machine, script: str, *dialog: str, before: tuple[str, ...] = ()) -> Output:
    """Run a command as the user pi. With a `dialog` of prompts and answers, it has a terminal."""
    as_pi = ("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups")
    terminal = (sys.executable, "-c", ON_A_TERMINAL, *dialog, "--") if dialog else ()
    command = (*before, *terminal, *as_pi, "sh", "-c", f"cd {HOMES}/pi; {script}")
    return await machine.run(*command, check=False, timeout=TIMEOUT)


async def close_firewall(machine: Machine) -> None:
    await machine.run("nft", _FIREWALL)


async def install_on_a_raspberry_pi(machine: Machine, command: str) -> None:
    """The machine lacks the memory cgroup, and has a firewall that each boot closes again."""
    pi = RaspberryPi(machine, BOOKWORM, CMDLINE)
    for at_boot in (pi.play_firmware, close_firewall):
        await at_boot(machine)
        machine.before_init.append(at_boot)
    as_booted = ("unshare", "--mount", "sh", "-c", _AS_BOOTED_BY_THE_FIRMWARE, "-")
    said = (await type_on(machine, command, OPEN_FIREWALL, "y", REBOOT, "y", before=as_booted)).stdout
    assert "opened the firewall" in said, said
    assert "Rebooting" in said, said
    await asyncio.wait_for(pi.come_back(), TIMEOUT)
    assert pi.files() == BOOKWORM | {CMDLINE: LINE + WORD, f"{CMDLINE}.before-deploy": LINE}


async def wait_for_nodes(site: Site, names: list[str]) -> None:
    async def all_are_ready() -> None:
        listed = (await site.sh(Steps().check)).stdout
        if sorted(re.findall(r"^(\S+) +Ready\b", listed, re.MULTILINE)) != names:
            raise LabError(f"not all nodes are ready:\n{listed}")

    await eventually(all_are_ready, TIMEOUT)


async def readable_copies(machine: Machine, secret: str) -> list[str]:
    """Return the files with a secret that a user other than root and pi could read."""
    places = f"/etc/kairos /etc/systemd /opt/kairos /var/lib/kairos /var/log /run/kairos {HOMES}"
    machine.path("/run/secret").write_text(secret)
    search = f"grep -rlFs -D skip -f /run/secret {places}"
    done = await machine.run(
        "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *search.split(), check=False
    )
    assert COPY in (await machine.run(*search.split(), check=False)).stdout.split(), "root finds it"
    return done.stdout.split()


async def follow_the_readme(site: Site, index: Path) -> None:
    steps = Steps()
    first, pi, last = site.machines
    await serve_k3s(site)
    site.env |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(index)}
    done = await site.sh(f"set -e; cd {shlex.quote(str(ROOT))}; {steps.set_up}; command -v kairos; {steps.init}")
    assert f"{site.home}/.local/bin/kairos" in done.stdout.splitlines()
    assert steps.install in done.stderr
    assert steps.connect in done.stderr
    for machine in site.machines:
        await copy_to(machine, site.file(INSTALLER))

    await install_on_a_raspberry_pi(pi, steps.install)
    for machine in (first, last):
        done = await type_on(machine, steps.install)
        assert done.code == 0, done.stderr
        assert done.stderr.splitlines() == [
            "A new cluster starts when at least 2 machines run with this file.",
            f"Next, on your laptop: {steps.connect}",
        ]
    await site.sh(f"PATH=$HOME/.local/bin:$PATH; {steps.connect}")
    await wait_for_nodes(site, NAMES)

    token = yaml.safe_load(site.file(FILE).read_text())["p2p"]["network_token"]
    assert await readable_copies(pi, token) == []
    assert not list(pi.path("/opt/kairos").glob(".unpack*"))
    before = await snapshot(first)
    again = await type_on(first, steps.install)
    assert (again.code, again.stdout, again.stderr) == (0, "nothing to change\n", "")
    assert await snapshot(first) == before


async def test_the_readme_forms_a_cluster_without_ssh(site: Site, index: Path) -> None:
    for name in NAMES:
        await add_blank_machine(site, name)
    site.publish_fake_k3s()
    await follow_the_readme(site, index)


@pytest.mark.kubernetes
async def test_the_readme_forms_real_kubernetes_without_ssh(site: Site, index: Path) -> None:
    for name in NAMES:
        await add_blank_machine(site, name)
    site.mirror.mkdir()
    await site.install_kubernetes(await asyncio.to_thread(selected_distribution))
    await follow_the_readme(site, index)


def years_later(site: Site) -> Path:
    """Return the laptop's installer, as if it had been written three years ago."""
    cluster = read_cluster(site.file(INSTALLER))
    age = 1100 * DAY
    old = replace(cluster, written=cluster.written - age, may_start_until=cluster.may_start_until - age)
    site.file("old.sh").write_bytes(pack_installer(old, {ARCH: site.archive}))
    return site.file("old.sh")


async def test_an_installer_harms_no_machine_and_years_later_starts_no_second_cluster(site: Site) -> None:
    steps = Steps()
    first, late = [await add_blank_machine(site, name) for name in NAMES[:2]]
    site.publish_fake_k3s()
    await serve_k3s(site)
    await site.sh(f"kairos init --nodes 1 --installer {INSTALLER}")
    await copy_to(first, site.file(INSTALLER))

    blank = await snapshot(first)
    await first.run("truncate", "--size=-1", COPY)
    assert "damaged" in (await type_on(first, steps.install)).stderr
    await copy_to(first, site.file(INSTALLER))
    assert "needs root" in (await type_on(first, f"sh {INSTALLER}")).stderr
    other = (await site.sh("kairos create-config --no-operator-key")).stdout
    first.path("/etc/kairos/kairos.yaml").write_text(other)
    assert "token of another network" in (await type_on(first, steps.install)).stderr
    assert first.path("/etc/kairos/kairos.yaml").read_text() == other
    first.path("/etc/kairos/kairos.yaml").unlink()
    assert await snapshot(first) == blank

    web_server = await first.start(sys.executable, "-m", "http.server", "80", "--directory", "/run/tmp")
    await first.run("sh", "-c", "until ss -Htln sport = :80 | grep -q .; do sleep 0.05; done")
    refused = await type_on(first, steps.install)
    assert (refused.code, "TCP 80" in refused.stderr) == (1, True), refused.stderr
    assert not first.path("/etc/systemd/system/kairos.service").exists()
    await web_server.kill()

    await close_firewall(first)
    declined = await type_on(first, steps.install, OPEN_FIREWALL, "n")
    assert declined.code == 1
    assert "7373" not in (await first.run("nft", "list table inet own")).stdout
    assert (await type_on(first, steps.install, OPEN_FIREWALL, "y")).code == 0
    await site.sh(steps.connect)

    for member in (first, site.laptop):  # the laptop's bridge would tell of the cluster too
        await member.run("nft", _CUT_OFF)
    await copy_to(late, await asyncio.to_thread(years_later, site))
    assert "only joins the cluster" in (await type_on(late, steps.install)).stdout

    await until([Agent(late)], lambda seen: "for the existing cluster" in seen[0]["me"]["message"], 120, "it waits")
    for member in (first, site.laptop):
        await member.run("nft", "delete table inet cut")
    await wait_for_nodes(site, NAMES[:2])

    await site.sh("kairos init --installer later.sh")
    assert not read_cluster(site.file("later.sh")).may_start_until


async def test_the_readmes_few_lines_are_enough(site: Site) -> None:
    steps = Steps()
    machines = [await add_blank_machine(site, name) for name in NAMES[:2]]
    site.publish_fake_k3s()
    url = await serve_k3s(site)
    [lines] = blocks("README.md", "With only a token", "yaml")
    text = lines.replace("…", (await site.sh("kairos generate-token")).stdout.strip())
    await site.sh(f"mkdir -p .config/kairos && install -m 600 /dev/null {FILE}")
    site.file(FILE).write_text(text)
    await site.sh(f"kairos init --installer {INSTALLER}")
    mirror = yaml.safe_dump({"k3s": {"install": {"url": url, "channel_url": url}}})
    for machine in machines:
        machine.path("/etc/kairos/lab.yaml").write_text(mirror)
        await copy_to(machine, site.file(INSTALLER))
        done = await type_on(machine, steps.install)
        assert (done.code, "Warning" in done.stderr) == (0, False), done.stderr
    await site.sh(steps.connect)
    await wait_for_nodes(site, NAMES[:2])

    site.file(FILE).write_text(text.replace("p2p:\n", "p2p:\n  network_id: garage\n"))
    for command in ("get-kubeconfig", "doctor", "open", "credential"):  # kubectl runs the last one
        done = await site.sh(f"kairos {command}", check=False)
        assert done.code == 1
        assert (done.stdout + done.stderr).count("set p2p.network_id to kairos") == 1

"""A laptop with an ordinary user, and machines that this user reaches with a real ssh and sudo."""

from __future__ import annotations

import asyncio
import hashlib
import os
import platform
import secrets
import shlex
import shutil
import sys
from pathlib import Path

import yaml

from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.cache import cache_directory
from kairos_testing.kubernetes.distribution import Distribution, fetch_kubernetes
from kairos_testing.kubernetes.k3s_release import K3sRelease
from kairos_testing.kubernetes.selection import AnyDistribution
from kairos_testing.lab import Lab, Machine, Output, Process
from kairos_testing.lab.sshd import add_user, start_sshd

ROOT = Path(__file__).parents[2]
ARCH = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
UID = 4242
TIMEOUT = 600.0
K3S = "v1.34.99+k3s1"  # a later minor version would be refused on a host with cgroup v1

# Gives the user a way to these paths through a closed directory such as /root, and to nothing else there.
_EXPOSE = """\
closed=$1; shift
for path; do mkdir -p "/run/exposed$path"; mount --rbind "$path" "/run/exposed$path"; done
mount --rbind "/run/exposed$closed" "$closed"
"""

_FAKE_KUBECTL = f"""\
#!/bin/sh
exec {sys.executable} -m kairos_testing.k3s kubectl --kubeconfig ~/.kube/config "$1" "$2"
"""

# Makes the disk test of `kairos deploy` fail, so that no result depends on the speed of the host's disk.
_UNMEASURABLE_DD = """\
#!/bin/sh
case $* in *of=/proc/self/fd/3*) exit 1 ;; esac
exec /bin/dd "$@"
"""

_USER_MANAGER = f"""\
[Service]
User=admin
Type=notify
Delegate=yes
Environment=XDG_RUNTIME_DIR=/run/user/{UID}
ExecStart=/lib/systemd/systemd --user
KillMode=mixed
"""


class Site:
    """The machines are known to ssh as 10.0.0.11, 10.0.0.12 and so on, as in the README, and by their names."""

    def __init__(self, lab: Lab, laptop: Machine, home: str, archive: Path) -> None:
        self.lab = lab
        self.laptop = laptop
        self.home = home
        self.archive = archive
        self.timeout = TIMEOUT  # of each command
        self.machines: list[Machine] = []
        self.mirror = laptop.path(f"{home}/mirror")
        self.env = {
            "HOME": home,
            "XDG_RUNTIME_DIR": f"/run/user/{UID}",
            "TMPDIR": f"/run/user/{UID}",
            "KAIROS_K3S_URL": f"file://{home}/mirror",
            "KAIROS_K3S_CHANNEL_URL": f"file://{home}/mirror",
            **{name: os.environ[name] for name in ("KAIROS_VENV", "KAIROS_CONSTRAINTS") if name in os.environ},
        }

    def file(self, name: str) -> Path:
        """Return the path of a file in the user's home directory."""
        return self.laptop.path(f"{self.home}/{name}")

    def command(self, script: str) -> tuple[str, ...]:
        as_user = ("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups")
        return (*as_user, "sh", "-c", f"cd; PATH=$HOME/bin:$PATH; {script}")

    async def sh(self, script: str, *, check: bool = True) -> Output:
        """Run shell commands as the user."""
        return await self.laptop.run(*self.command(script), env=self.env, check=check, timeout=self.timeout)

    async def start(self, script: str) -> Process:
        return await self.laptop.start(*self.command(f"exec {script}"), env=self.env)

    async def add(self, name: str, *, sudo: str = "NOPASSWD: ALL", is_known: bool = True) -> Machine:
        """Add a machine with sshd and the user pi."""
        machine = await self.lab.add(name)
        await self.adopt(machine, sudo=sudo, is_known=is_known)
        return machine

    async def adopt(self, machine: Machine, *, sudo: str = "NOPASSWD: ALL", is_known: bool = True) -> None:
        """Give a blank machine sshd and the user pi."""
        await machine.run("sh", "-c", "rm -rf /opt/kairos /usr/local/bin/kairos /usr/local/bin/k3s")  # in the overlay
        machine.path("/usr/local/bin/dd").write_text(_UNMEASURABLE_DD)
        machine.path("/usr/local/bin/dd").chmod(0o755)
        await add_user(machine, "pi", UID, self.file(".ssh/id_ed25519.pub").read_text())
        machine.path("/etc/sudoers").write_text(f"root ALL=(ALL) ALL\npi ALL=(ALL) {sudo}\n")
        host_key = await start_sshd(machine)
        with self.file(".ssh/known_hosts").open("a") as known_hosts:
            known_hosts.write(host_key if is_known else "")
        with self.file(".ssh/config").open("a") as config:
            config.write(f"Host {machine.name} 10.0.0.{9 + machine.link.host}\n  HostName {machine.ipv4}\n  User pi\n")
        self.machines.append(machine)

    async def install_kubernetes(self, distribution: AnyDistribution | None = None) -> None:
        """Give the machines what the engine needs before `kairos deploy`, and the laptop kubectl."""
        distribution = distribution or await asyncio.to_thread(fetch_kubernetes)
        await asyncio.gather(*map(distribution.install, self.machines))
        sections = distribution.sections()
        if isinstance(distribution, K3sRelease):  # `kairos deploy` brings it
            await asyncio.to_thread(shutil.copytree, distribution.directory, self.mirror / distribution.version)
            (self.mirror / "stable").write_text(distribution.version)
            await self.laptop.run("chown", "-R", "admin", f"{self.home}/mirror")
            sections = distribution.sections(installs=False)
        for machine in self.machines:
            machine.path("/etc/kairos/lab.yaml").write_text(yaml.safe_dump(sections))
        # The laptop does not see a release in root's home directory.
        await asyncio.to_thread(shutil.copyfile, distribution.kubectl_program, self.file("bin/kubectl"))
        self.file("bin/kubectl").chmod(0o755)
        self.env["KAIROS_ENGINE"] = distribution.engine

    async def deploy_cluster(self, *, real: bool, distribution: Distribution | None = None, options: str = "") -> None:
        """Deploy node-1 and node-2 with real Kubernetes or the fake k3s. node-3 (pi@10.0.0.13) stays a spare."""
        for number in (1, 2, 3):
            await self.add(f"node-{number}")
        if real:
            await self.install_kubernetes(distribution)
        else:
            self.publish_fake_k3s()
        await self.sh(f"kairos deploy pi@10.0.0.11 pi@10.0.0.12 {options}")

    async def share_archive(self, archive: Path) -> None:
        """Give the user the host's build of an archive, because the lab has no way to a package mirror."""
        await asyncio.to_thread(_share_build_cache, archive, self.laptop.directory / f"disk{self.home}/.cache")

    async def dashboard_link(self) -> str:
        """Return a new sign-in link for the dashboard of the laptop's bridge."""
        return (await self.sh("kairos dashboard --no-open")).stdout.strip()

    async def start_user_manager(self) -> None:
        """Start the user's systemd, as a login does."""
        self.laptop.path("/etc/systemd/system/user-manager.service").write_text(_USER_MANAGER)
        await self.laptop.run("systemctl", "start", "user-manager", timeout=TIMEOUT)

    def install_fake_kubectl(self) -> None:
        self.file("bin/kubectl").write_text(_FAKE_KUBECTL)
        self.file("bin/kubectl").chmod(0o755)

    def publish_fake_k3s(self, version: str = K3S, first: str = "") -> Path:
        """Put a fake k3s release into the laptop's mirror, as the stable one. Return the release's directory.

        The program runs the shell commands `first` before anything else.
        """
        self.install_fake_kubectl()
        fake = install_fake_k3s(self.lab.directory / "fake")
        answer = f'[ "$1" = --version ] && exec echo "k3s version {version} (fake)"'
        script = f'#!/bin/sh\n{answer}\n{first}\nexec {fake} "$@"\n'
        name = "k3s" if ARCH == "amd64" else f"k3s-{ARCH}"
        files = {name: script.encode(), f"k3s-airgap-images-{ARCH}.tar": f"images of {version}".encode()}
        sums = "".join(f"{hashlib.sha256(content).hexdigest()}  {name}\n" for name, content in files.items())
        (self.mirror / version).mkdir(parents=True)
        for name, content in (files | {f"sha256sum-{ARCH}.txt": sums.encode()}).items():
            (self.mirror / version / name).write_bytes(content)
        (self.mirror / "stable").write_text(version)
        return self.mirror / version


async def new_site(lab: Lab, laptop: Machine, archive: Path) -> Site:
    """Give a blank laptop its user, who knows no machine yet."""
    site = Site(lab, laptop, await add_user(laptop, "admin", UID), archive)
    await laptop.run("install", "-d", "-m700", f"-o{UID}", f"/run/user/{UID}")
    await site.share_archive(archive)
    # A clone in /root would otherwise hide the programs in root's cache.
    await _expose(laptop, {ROOT, Path(sys.prefix), Path(sys.base_prefix), cache_directory()})
    await site.sh(
        "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && touch .ssh/config .ssh/known_hosts && mkdir bin && "
        f"git config --global safe.directory {shlex.quote('*')}"
    )
    return site


async def erase(machine: Machine) -> None:
    """Cut a machine's power, and start it with a blank disk."""
    await machine.power_off()
    for part in ("disk", "overlays"):
        await asyncio.to_thread(shutil.rmtree, machine.directory / part)
    (machine.directory / "disk").mkdir()
    machine.machine_id = secrets.token_hex(16)
    machine.on_boot = []
    await machine.power_on()


def _share_build_cache(archive: Path, target: Path) -> None:
    source = cache_directory() / "dist"
    arch = archive.parent.parent.name.removeprefix("archive-")
    for file in (*source.glob(f"runtime-{arch}/*/*.*"), *archive.parent.iterdir()):
        copy = target / "kairos/dist" / file.relative_to(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(file, copy)
        except OSError:  # another file system
            shutil.copy(file, copy)
    for directory, _, _ in os.walk(target):
        os.chown(directory, UID, UID)


async def _expose(machine: Machine, paths: set[Path]) -> None:
    closed: dict[Path, list[str]] = {}
    for path in sorted(paths):
        if parents := [parent for parent in path.parents if not parent.stat().st_mode & 0o001]:
            closed.setdefault(parents[-1], []).append(str(path))
    for parent, inside in closed.items():
        await machine.run("sh", "-ec", _EXPOSE, "-", str(parent), *inside)

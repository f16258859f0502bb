"""Lab machines with the mounts and the boot sequence of the Kairos OS. They need `Lab(systemd=True)`.

The root is read-only, /etc and /var are in memory, and kairos_os.sh lists what survives a reboot. The machines have
none of the OS' own cloud-configs, one of which contacts cloud metadata addresses.
"""

from __future__ import annotations

import asyncio
import secrets
import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

import kairos_core
from kairos_sdk.host.trees import delete_tree
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab.lab import Lab
from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import LabError

KAIROS = "/usr/local/bin/kairos"
"""Our program. /usr/bin/kairos belongs to the OS."""

BOOT_TIMEOUT = 300.0
"""Seconds for the mounts, and for kairos-agent, which unpacks and tests the bundle at the first boot."""

_HERE = Path(__file__).parent
_ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "TMPDIR": "/tmp"}
_AGENT_UNIT = "[Service]\nExecStart=/usr/bin/kairos-agent start\nRestart=on-failure\nRestartSec=5\n"
_K3S_UNIT = "[Service]\nExecStart=/usr/bin/k3s {}\nRestart=always\n[Install]\nWantedBy=multi-user.target\n"

_UPSTREAM_PROVIDER = """\
#!/bin/sh
# A fake of upstream's provider, which is also /usr/bin/kairos. It leaves only the file of a started EdgeVPN.
case $1 in agent.* | init.*) ;; *) echo "the OS' own program has no command $1" >&2; exit 3 ;; esac
if grep network_token >/dev/null && [ "$1" = agent.bootstrap ]; then
    mkdir -p /etc/systemd/system.conf.d
    touch /etc/systemd/system.conf.d/edgevpn-kairos.env
fi
echo '{}'
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class OsImage:
    """The programs of an image.

    `k3s` is the version of a fake, the path of a real k3s, or None for a `core` image. `agent` is the path of a real
    kairos-agent, or None for a fake.
    """

    k3s: str | Path | None
    agent: Path | None = None

    def write(self, root: Path) -> None:
        """Write the files that the image adds to those of the host."""
        (root / "system/oem").mkdir(parents=True)
        (root / "etc/kairos").mkdir(parents=True)
        _write(root / "etc/kairos-release", f"KAIROS_VARIANT={'standard' if self.k3s else 'core'}\n")
        _write(root / "etc/systemd/system/kairos-agent.service", _AGENT_UNIT)
        _write(root / "etc/systemd/system/multi-user.target.d/os.conf", "[Unit]\nWants=kairos-agent.service\n")
        fake = shlex.join([sys.executable, "-P", str(_HERE / "fake_kairos_agent.py")])
        _write(root / "usr/bin/kairos-agent", f'#!/bin/sh\nexec {fake} "$@"\n', 0o755)
        if self.agent:
            shutil.copyfile(self.agent, root / "usr/bin/kairos-agent")
        if self.k3s:
            _write_k3s(root, self.k3s)
            _write(root / "usr/bin/kairos", _UPSTREAM_PROVIDER, 0o755)
            _write(root / "system/providers/agent-provider-kairos", _UPSTREAM_PROVIDER, 0o755)


class OsMachine:
    """A machine with the OS. `oem` is its directory /oem, and it sees `media` as /media. Methods raise LabError."""

    def __init__(self, machine: Machine, image: OsImage, media: Path) -> None:
        self.machine = machine
        self._next_image: OsImage | None = image
        self._media = media
        self._disk = machine.directory / "os"
        self.oem = self._disk / "oem"
        for name in ("root", "image", "oem", "persistent"):
            (self._disk / name).mkdir(parents=True)
        machine.before_init.append(self._mount)

    @classmethod
    async def add(cls, lab: Lab, name: str, image: OsImage, media: Path) -> OsMachine:
        """Add a machine that is switched off. Add only one machine at a time."""
        before = lab.environment
        lab.environment = before | _ENVIRONMENT
        try:
            machine = await lab.add(name)
        finally:
            lab.environment = before
        await machine.power_off()
        return cls(machine, image, media)

    @property
    def hostname(self) -> str:
        """The OS' default host name, which a reset changes."""
        return f"kairos-{self.machine.machine_id[:4]}"

    async def install(self, cloud_config: str, file: str = "90_custom.yaml") -> None:
        """Put a cloud-config into /oem, as the installer does, and switch the machine on."""
        _write(self.oem / file, cloud_config, 0o600)
        await self.machine.power_on()

    async def booted(self) -> str:
        """Wait until kairos-agent has finished or failed once, and return its log."""
        show = ("systemctl", "show", "kairos-agent", "--value", "--property=NRestarts,ExecMainCode")
        try:
            async with asyncio.timeout(BOOT_TIMEOUT):
                while (await self.machine.run(*show)).stdout.split() == ["0", "0"]:  # noqa: ASYNC110
                    await asyncio.sleep(1)
        except TimeoutError:
            raise LabError(f"{self.machine.name}: kairos-agent did not finish within {BOOT_TIMEOUT:g} s") from None
        await self.machine.run("journalctl", "--sync", timeout=BOOT_TIMEOUT)  # journald may lag behind
        log = await self.machine.run("journalctl", "--boot", "--output=cat", "-u", "kairos-agent", timeout=BOOT_TIMEOUT)
        return log.stdout

    def upgrade(self, image: OsImage) -> None:
        """Replace the image at the next boot, as `kairos-agent upgrade` does."""
        self._next_image = image

    async def reset(self) -> None:
        """Erase everything but the image and /oem, and boot again."""
        await self.machine.power_off()
        await asyncio.to_thread(delete_tree, self._disk / "persistent")
        (self._disk / "persistent").mkdir()
        self.machine.machine_id = secrets.token_hex(16)
        await self.machine.power_on()

    async def _mount(self, machine: Machine) -> None:
        image = self._disk / "image"
        if self._next_image:
            delete_tree(image)
            self._next_image.write(image)
            self._next_image = None
        _write(image / "etc/machine-id", f"{machine.machine_id}\n")
        _write(image / "etc/hostname", f"{self.hostname}\n")
        python = {str(Path(kairos_core.__file__).parents[1]), sys.prefix, sys.base_prefix} - {"/usr"}  # for the fakes
        if "/usr/local" in python:
            raise LabError("the OS' persistent partition would hide the Python in /usr/local. Use another Python")
        arguments = (_HERE / "kairos_os.sh", self._disk, self._media, *sorted(python))
        await machine.run("sh", *map(str, arguments), timeout=BOOT_TIMEOUT)


def _write_k3s(root: Path, k3s: str | Path) -> None:
    if isinstance(k3s, Path):
        shutil.copyfile(k3s, root / "usr/bin/k3s")
        (root / "usr/bin/k3s").chmod(0o755)
    else:
        install_fake_k3s(root / "usr/bin", version=k3s)
    (root / "usr/bin/kubectl").symlink_to("k3s")
    for service, command in (("k3s", "server"), ("k3s-agent", "agent")):
        _write(root / f"etc/systemd/system/{service}.service", _K3S_UNIT.format(command))
        _write(root / f"etc/systemd/system/{service}.service.env", "", 0o600)


def _write(file: Path, text: str, mode: int = 0o644) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(mode)

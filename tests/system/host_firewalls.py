"""Real iptables, ufw and firewalld on lab machines.

The Debian packages are unpacked into the cache. Installing them would start a firewall on the host.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from pathlib import Path

from kairos_testing.kubernetes.cache import cached
from kairos_testing.lab import Machine

PACKAGES = ("iptables", "ufw", "firewalld")

_MOUNT = """
mkdir /run/usr /run/usr-work
mount -t overlay -o lowerdir={tree}/usr:/usr,upperdir=/run/usr,workdir=/run/usr-work overlay /usr
cp -a {tree}/etc/. /etc
for name in iptables ip6tables; do for end in "" -save -restore; do
    ln -sf $name-{variant}$end /usr/sbin/$name$end
done; done
"""
UFW = """
cp /usr/share/ufw/*.rules /usr/share/ufw/ufw.conf /etc/ufw
sed -i '/^IPT_SYSCTL=/d; /^IPT_MODULES=/d' /etc/default/ufw
ufw logging off; ufw --force enable
"""
FIREWALLD = """
ln -s org.fedoraproject.FirewallD1.server.policy.choice /usr/share/polkit-1/actions/org.fedoraproject.FirewallD1.policy
mkdir -p /run/dbus; dbus-daemon --system --fork
firewalld --nofork --nopid >/run/firewalld.log 2>&1 &
until firewall-cmd --state; do kill -0 $!; sleep 0.5; done
firewall-cmd --permanent --zone=work --add-interface=eth0; firewall-cmd --reload
"""


async def install_firewalls(machine: Machine, variant: str = "nft") -> None:
    """Make the programs available on one machine. `variant` chooses what `iptables` is: "nft" or "legacy"."""
    tree = await asyncio.to_thread(cached, "firewalls", _unpack)
    await machine.run("sh", "-ec", _MOUNT.format(tree=tree, variant=variant))


def _unpack(directory: Path) -> None:
    def run(*command: str) -> str:
        return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True).stdout

    apt = ["apt-get", "--quiet"]
    install = ("install", "--simulate", "--reinstall", "--no-install-recommends", *PACKAGES)
    try:
        listed = run(*apt, *install)
        run(*apt, "download", *re.findall(r"^Inst (\S+)", listed, re.MULTILINE))
    except subprocess.CalledProcessError:  # the host's package lists are missing or outdated: use private ones
        (directory / "lists/partial").mkdir(parents=True)
        apt += ["-o", f"Dir::State::Lists={directory}/lists", "-o", f"Dir::Cache={directory}"]
        run(*apt, "update")
        run(*apt, "download", *re.findall(r"^Inst (\S+)", run(*apt, *install), re.MULTILINE))
    for package in directory.glob("*.deb"):
        run("dpkg-deb", "--extract", str(package), ".")
    for name in ("lib", "sbin", "bin"):  # on the host, these are links into /usr
        if (directory / name).is_dir():
            shutil.copytree(directory / name, directory / "usr" / name, symlinks=True, dirs_exist_ok=True)

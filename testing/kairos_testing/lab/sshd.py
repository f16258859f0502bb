"""Adds users and the real OpenSSH server to lab machines that run systemd."""

from __future__ import annotations

import os
import shutil

from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import LabError

HOMES = "/var/lib/home"
"""The parent of the users' home directories. A machine's /home is the host's."""

_CONFIG = """\
HostKey /etc/ssh/lab_key
PidFile none
UsePAM no
PasswordAuthentication yes
"""

_UNIT = """\
[Service]
Type=exec
RuntimeDirectory=sshd
ExecStart={sshd} -D -e -f /etc/ssh/lab_config
KillMode=process
[Install]
WantedBy=multi-user.target
"""

_ADD_USER = """\
echo "$1:x:$2:$2::$3:/bin/sh" >>/etc/passwd && echo "$1:x:$2:" >>/etc/group && echo "$1:*:1::::::" >>/etc/shadow
install -d -o "$2" -g "$2" -m 700 "$3" "$3/.ssh"
"""


async def add_user(machine: Machine, name: str, uid: int, public_key: str = "") -> str:
    """Add a user without a password, who may log in with the key. Return the home directory. Raises LabError."""
    home = f"{HOMES}/{name}"
    await machine.run("sed", "-i", f"/^{name}:/d; /:x:{uid}:/d", "/etc/passwd", "/etc/group", "/etc/shadow")
    await machine.run("sh", "-ec", _ADD_USER, "-", name, str(uid), home)
    machine.path(f"{home}/.ssh/authorized_keys").write_text(public_key)
    return home


async def start_sshd(machine: Machine) -> str:
    """Start sshd now and at each boot, and return the machine's line for known_hosts. Raises LabError."""
    sshd = shutil.which("sshd", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if sshd is None:
        raise LabError("the test lab needs sshd. Install it: apt-get install openssh-server")
    await machine.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "/etc/ssh/lab_key")
    machine.path("/etc/ssh/lab_config").write_text(_CONFIG)
    machine.path("/etc/systemd/system/sshd.service").write_text(_UNIT.format(sshd=sshd))
    await machine.run("systemctl", "enable", "--now", "sshd")
    await machine.run("sh", "-c", "until ss -Htln sport = :22 | grep -q .; do sleep 0.05; done")
    return f"{machine.ipv4} {machine.path('/etc/ssh/lab_key.pub').read_text()}"

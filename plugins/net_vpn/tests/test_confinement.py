"""Confinement of the data plane. Each test uses a subprocess, since dropped privileges cannot be regained."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest


def output_of(source: str) -> str:
    """Run Python source in a confined subprocess, and return its output."""
    program = (
        "import os, socket, sys\n"
        "from kairos_net_vpn.dataplane import confinement\n"
        "print(confinement.give_up_privileges())\n"
        "print(confinement.shut_files(sys.path))\n" + source
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=30)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "attempt",
    [
        "open({file!r}).read()",
        "open({file!r}, 'w')",
        "os.truncate({file!r}, 0)",
        "os.unlink({file!r})",
        "os.listdir({directory!r})",
        "os.mkdir({directory!r} + '/new')",
        "os.execv('/bin/true', ['true'])",
    ],
    ids=["read", "write", "truncate", "remove", "list", "make", "run"],
)
def test_a_sandboxed_process_cannot_access_files(tmp_path: Path, attempt: str) -> None:
    secret = tmp_path / "secret"
    secret.write_text("kept")
    body = attempt.format(file=str(secret), directory=str(tmp_path))
    source = f"try:\n    {body}\nexcept PermissionError:\n    print('barred')"
    output = output_of(source)
    if "barred" not in output and not has_landlock():
        pytest.skip("this kernel has no Landlock")
    assert output.endswith("barred\n")
    assert secret.read_text() == "kept"


@pytest.mark.parametrize(
    "attempt",
    [
        "os.kill(os.getppid(), 0)",
        "socket.create_connection(('127.0.0.1', 9))",
        "socket.create_server(('127.0.0.1', 0))",
    ],
    ids=["signal", "connect", "listen"],
)
def test_a_sandboxed_process_cannot_send_signals_or_use_tcp(attempt: str) -> None:
    output = output_of(f"try:\n    {attempt}\nexcept PermissionError:\n    print('barred')")
    if "barred" not in output and kernel() < (6, 12):
        pytest.skip("Landlock blocks signals since Linux 6.12, TCP since 6.7")
    assert output.endswith("barred\n")


def kernel() -> tuple[int, ...]:
    return tuple(int(part) for part in os.uname().release.split("-")[0].split(".")[:2])


def has_landlock() -> bool:
    modules = Path("/sys/kernel/security/lsm")
    return not modules.exists() or "landlock" in modules.read_text()


def test_a_sandboxed_process_can_still_use_sockets_and_inherited_descriptors() -> None:
    output = output_of(
        "a, b = socket.socket(socket.AF_INET, socket.SOCK_DGRAM), socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\n"
        "b.bind(('127.0.0.1', 0))\n"
        "a.sendto(b'across', b.getsockname())\n"
        "print(b.recv(100))\n"
        "print(socket.if_nametoindex('lo'))\n"
    )
    assert "b'across'" in output


def test_a_sandboxed_process_can_open_its_own_pidfd_on_any_python_build() -> None:
    output = output_of(
        "vars(os).pop('pidfd_open', None)\n"
        "pidfd = confinement.open_own_pidfd()\n"
        "print(os.readlink(f'/proc/self/fd/{pidfd}'), os.get_inheritable(pidfd))\n"
    )
    assert "pidfd" in output
    assert output.endswith(" False\n")


def test_a_sandboxed_process_can_still_import_modules() -> None:
    assert output_of("print('later' if 'colorsys' not in sys.modules else 'before')\nimport colorsys\n").endswith(
        "later\n"
    )


@pytest.mark.skipif(os.geteuid() != 0, reason="only root has privileges to drop")
def test_a_root_process_drops_all_privileges_without_an_error() -> None:
    assert output_of("").splitlines()[0] == "[]"


def test_a_privilege_that_cannot_be_dropped_is_reported_and_is_not_fatal() -> None:
    """Without CAP_SETPCAP, a process may not change its bounding set."""
    plain = ("setpriv", "--bounding-set=-all", "--inh-caps=-all") if os.geteuid() == 0 else ()
    program = "from kairos_net_vpn.dataplane import confinement; print(*confinement.give_up_privileges(), sep='\\n')"
    done = subprocess.run(
        [*plain, sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=30
    )
    assert done.stdout == "cannot drop the capability bounding set: Operation not permitted\n"

"""Finds the k0s binary, installs it from a local file if it is missing, and runs its commands."""

from __future__ import annotations

import platform
import shutil
from pathlib import Path

from kairos_core import EngineError
from kairos_engine_k0s.tokens import ROLES
from kairos_sdk.host.commands import locate_program
from kairos_sdk.host.files import replacing
from kairos_sdk.service.supervisor import run_program

PLACES = ("/usr/local/bin/k0s", "/usr/bin/k0s", "/opt/bin/k0s")
"""The paths where k0s' installer and Kairos' images put k0s; searched after PATH."""

# Release file suffixes by machine type. Source: assets of the releases of k0sproject/k0s.
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "riscv64": "riscv64"}

NOT_JOINABLE = "cannot join controller into current storage"
"""k0s' error message when it refuses a token for controllers. Source: cmd/token/create.go."""

RESET_TIMEOUT = 300.0
"""Seconds for `k0s reset`: it stops containers one by one."""

MISSING = (
    "k0s is not installed on this machine. Put the k0s binary into /usr/local/bin, or set k0s.install.source "
    "to a k0s binary or to a directory that holds one (see https://github.com/k0sproject/k0s/releases)."
)


def find_program(root: Path) -> str | None:
    """Return the path of the k0s binary. If `root` is not /, search only below `root`."""
    return locate_program("k0s", PLACES, root)


def install_program(source: Path, root: Path) -> str:
    """Copy the k0s binary from a file or directory to /usr/local/bin, and return its path. Raises EngineError."""
    binary = _binary(source) if source.is_dir() else source
    target = root / "usr/local/bin/k0s"
    try:
        with replacing(target) as draft:  # so a partial binary is never run
            shutil.copyfile(binary, draft)
            draft.chmod(0o755)
    except OSError as error:
        raise EngineError(
            f"cannot install k0s from {binary} to {target}: {error.strerror}. "
            "Set k0s.install.source to a k0s binary, or to a directory that holds one."
        ) from None
    return str(target)


def _binary(directory: Path) -> Path:
    """Return the file `k0s` in a directory. If it is missing, return the `k0s-v*-ARCH` file whose name sorts last."""
    architecture = _ARCHITECTURES.get(platform.machine(), platform.machine())
    releases = sorted(directory.glob(f"k0s-v*-{architecture}"))
    return releases[-1] if releases and not (directory / "k0s").exists() else directory / "k0s"


async def program_version(program: str) -> str:
    """Return the version that `k0s version` prints. Raises EngineError."""
    _, output = await run_program(program, "version")
    return output.strip().partition("\n")[0] or "unknown"


async def admin_kubeconfig(program: str, data_directory: str) -> str:
    """Return the administrator's kubeconfig. Raises EngineError."""
    _, output = await run_program(program, "kubeconfig", "admin", f"--data-dir={data_directory}")
    return output


async def create_tokens(program: str, data_directory: str) -> dict[str, str]:
    """Create a join token without expiry for each role. Raises EngineError.

    No controller token is created if the storage allows no second controller (external etcd, SQLite).
    """
    tokens = {}
    for role in ROLES:
        try:
            _, output = await run_program(program, "token", "create", f"--role={role}", f"--data-dir={data_directory}")
        except EngineError as error:
            if NOT_JOINABLE in str(error):
                continue
            raise
        tokens[role] = output.strip()
    return tokens


async def reset(program: str, data_directory: str, cri_socket: str = "") -> None:
    """Run `k0s reset`, which removes containers, mounts, interfaces and data. Raises EngineError."""
    runtime = [f"--cri-socket={cri_socket}"] if cri_socket else []
    await run_program(program, "reset", f"--data-dir={data_directory}", *runtime, timeout=RESET_TIMEOUT)

"""Installs conda-forge packages with py-rattler, in a child process that can be interrupted at any time."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from kairos_testing.kubernetes.cache import Progress, cached
from kairos_testing.lab import LabError

CHANNEL = "conda-forge"
STALL_TIMEOUT = 120
"""Seconds without progress after which the download fails."""


def fetch_package(name: str, version: str) -> Path:
    """Return the directory with a package and its dependencies. They are downloaded once. Raises LabError."""

    def fill(directory: Path) -> None:
        install_packages([f"{name}=={version}"], directory / "env", lambda done, total: None)

    return cached(f"{name}-{version}", fill) / "env"


def install_packages(
    specs: Sequence[str], prefix: Path, progress: Progress, channel: str = CHANNEL, *, platform: str = ""
) -> None:
    """Install packages and their dependencies into `prefix`, by default for this platform. Raises LabError."""
    if find_spec("rattler") is None:
        raise LabError(f"downloading Kubernetes needs py-rattler. Run: {sys.executable} -m pip install py-rattler")
    command = [sys.executable, "-c", f"from {__name__} import main; main()", str(prefix), channel, platform, *specs]
    pipe = subprocess.PIPE
    reason = ""
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True, start_new_session=True
    ) as child:
        assert child.stdout is not None
        try:
            for line in child.stdout:
                match line.split():
                    case ["progress", done, total]:
                        progress(int(done), int(total))
                    case [_, *_]:
                        reason = line.strip()
            child.wait()
        finally:
            child.kill()
    if child.returncode == -signal.SIGALRM:
        reason = f"no progress for {STALL_TIMEOUT} s"
    if child.returncode:
        raise LabError(f"cannot download from {channel}: {reason or f'exit code {child.returncode}'}")


def main() -> None:
    """Install packages (arguments: PREFIX CHANNEL PLATFORM SPEC...) and print the progress, until stdin closes."""
    threading.Thread(target=lambda: (os.read(0, 1), os._exit(1)), daemon=True).start()
    signal.alarm(STALL_TIMEOUT)
    try:
        asyncio.run(_install(Path(sys.argv[1]), sys.argv[2], sys.argv[3], sys.argv[4:]))
    except Exception as error:  # py-rattler's exceptions have no common base class
        print(" ".join(str(error).split())[:300], flush=True)
        os._exit(1)
    os._exit(0)  # py-rattler's threads may still call into an interpreter that is shutting down


async def _install(prefix: Path, channel: str, platform: str, specs: Sequence[str]) -> None:
    from rattler import Gateway, Platform, VirtualPackage, install, solve
    from rattler.install import InstallerReporter

    downloads = prefix.with_name("downloads")
    gateway = Gateway(cache_dir=downloads / "index")
    target = Platform(platform) if platform else Platform.current()
    platforms = [target, Platform("noarch")]
    host = [] if platform else VirtualPackage.detect()
    records = await solve([channel], specs, gateway=gateway, platforms=platforms, virtual_packages=host)
    total = sum(record.size or 0 for record in records)
    received: dict[int, int] = {}

    class Reporter(InstallerReporter):
        def on_populate_cache_start(self, operation: int, package_name: str) -> int:
            return operation

        def on_download_start(self, cache_entry: int) -> int:
            return cache_entry

        def on_download_progress(self, download_idx: int, progress: int, _total: int | None) -> None:
            signal.alarm(STALL_TIMEOUT)
            received[download_idx] = progress
            os.write(1, b"progress %d %d\n" % (min(sum(received.values()), total), total))

    reporter = Reporter()  # type: ignore[abstract]  # the other methods default to doing nothing
    await install(
        records, prefix, cache_dir=downloads / "packages", platform=target, show_progress=False, reporter=reporter
    )
    shutil.rmtree(downloads)

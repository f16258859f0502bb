"""The condition `offline`: no machine can download anything, and only the first ones are given Kubernetes.

Upgrades take a directory. Each running machine must have the program and the images of its version, and at most three
releases.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path

from kairos_testing.lab import Machine
from kairos_testing.lifecycle.adapter import Sections
from kairos_testing.lifecycle.fake_k3s import FakeK3s, allow_cgroup_v1
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.world import World

SOURCE = "/opt/k3s-release"
IMPORTS = "/var/lib/rancher/k3s/agent/images"
PROGRAMS = "/usr/local/bin/.kairos-k3s"

MAX_RELEASES = 3
"""Releases in one place: the running one, the one that is staged, and the previous one or that from `deploy`."""


class OfflineK3s(FakeK3s):
    """The fake k3s with an archive of images, which only names its version. It is never preinstalled."""

    is_kept_by_cluster = True

    async def install(self, machine: Machine, version: str) -> None:
        allow_cgroup_v1(machine)
        machine.path(SOURCE).mkdir(parents=True)
        if version:
            self.release(version, machine.path(SOURCE))

    def install_as_owner(self, machine: Machine) -> None:
        machine.path(IMPORTS).mkdir(parents=True)
        shutil.copy(machine.path(f"{SOURCE}/k3s"), machine.path("/usr/local/bin"))
        shutil.copy(machine.path(f"{SOURCE}/k3s-airgap-images-amd64.tar.zst"), machine.path(IMPORTS))

    def release(self, version: str, directory: Path) -> Path:
        super().release(version, directory)
        images = _images_of(version).encode()
        for architecture in ("amd64", "arm64"):
            name = f"k3s-airgap-images-{architecture}.tar.zst"
            (directory / name).write_bytes(images)
            with (directory / f"sha256sum-{architecture}.txt").open("a") as checksums:
                checksums.write(f"{hashlib.sha256(images).hexdigest()}  {name}\n")
        return directory

    def own_settings(self, *, with_shared: bool) -> Sections:
        settings = super().own_settings(with_shared=with_shared).get("k3s", {})
        return {"k3s": {**settings, "install": {"source": SOURCE}}}


@asynccontextmanager
async def offline(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """Later machines must get their files from the others, and those of a rebuild from the outside copy."""
    if not isinstance(world.engine, FakeK3s):
        raise Violation("the condition `offline` needs the fake k3s")
    world.engine = OfflineK3s()
    yield partial(_machines_have_their_release, world)


@asynccontextmanager
async def _machines_have_their_release(world: World, move: Move) -> AsyncIterator[None]:
    """Each machine has the program and the images of the version that it runs, and few others."""
    yield
    for host in world.live:
        if (process := world.engine.running(host.machine)) is not None:
            for problem in _problems(host.machine, process.version):
                raise Violation(f"machines_have_their_release: {host.name} runs {process.version}, {problem}")


def _problems(machine: Machine, version: str) -> Iterator[str]:
    if version not in machine.path("/usr/local/bin/k3s").read_text():
        yield "but has another program"
    archives = sorted(machine.path(IMPORTS).glob("*.tar.zst"))
    if _images_of(version) not in (each.read_text() for each in archives):
        yield f"but lacks its images. It has: {', '.join(each.name for each in archives) or 'none'}"
    for kept in (archives, sorted(machine.path(PROGRAMS).glob("*"))):
        if len(kept) > MAX_RELEASES:
            yield f"and keeps too much: {', '.join(each.name for each in kept)}"


def _images_of(version: str) -> str:
    return f"images of {version}\n"

"""Removes all of Kairos from a machine: service, Kubernetes, identity, ledger, sockets and logs."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kairos_core.agent.firewall_job import MARKER, remove_port_filter
from kairos_core.agent.state_directory import DEFAULT_STATE, StateDirectory
from kairos_core.errors import ServiceError
from kairos_core.install.installer import Installation
from kairos_core.interfaces import Engine, Network
from kairos_core.registry.builtin_names import STATE_FILES

_NETWORK = "[0-9a-f]" * 8
_WRITTEN_WHOLE = (
    "identity",
    "election-*.json",
    "voter-*",
    "machine",
    "lan-address",
    "leased-address",
    "left",
    f"orders-{_NETWORK}",
    f"operators-{_NETWORK}",
    f"roll-{_NETWORK}",
)
_DRAFTS = tuple(f".{name}.*" for name in _WRITTEN_WHOLE)
_STATE = (*_WRITTEN_WHOLE, *_DRAFTS, "ledger", "lock", MARKER, *STATE_FILES)
"""The files of an agent, and of the plugins of this repository, in a state directory."""

_RUN = ("api.sock", "api.token")


@dataclass(frozen=True, slots=True)
class Leftovers:
    """The parts of Kairos that may be on a machine."""

    installation: Installation | None
    engine: Engine | None
    state: Path
    run: Path
    logs: tuple[Path, ...] = ()
    networks: tuple[Network, ...] = ()


async def remove_all(remains: Leftovers) -> list[str]:
    """Remove all parts; return a phrase for each step done. A second call, also after a failure, does the rest.

    The agent ends first, since it would start Kubernetes anew. Then the engine goes, whose record is in the state, and
    the interfaces of the networks. The service goes last, since it names the state directory. Raises KairosError.
    """
    done = remains.installation.stop() if remains.installation else []
    with without_agent(remains.state):
        if remains.engine is not None:
            has_run = await remains.engine.service() is not None
            await remains.engine.remove()
            done += ["removed Kubernetes and its data"] if has_run else []
        if remains.state.is_dir():
            done += await remove_port_filter(remains.state)
            for network in remains.networks:
                await network.remove(remains.state)
        done += purge(remains.state, remains.run, remains.logs)
    return done + (remains.installation.uninstall(purge=True) if remains.installation else [])


@contextlib.contextmanager
def without_agent(state: Path) -> Iterator[None]:
    """Lock a state directory against agents while the context lasts. Raises StoreError when one uses it."""
    held = StateDirectory(state) if state.is_dir() else None
    try:
        yield
    finally:
        if held is not None:
            held.release()


def purge(state: Path, run: Path, logs: tuple[Path, ...] = ()) -> list[str]:
    """Delete an agent's state, sockets and logs; return a phrase for each step done. Raises ServiceError.

    The default state directory is Kairos' own, and is deleted as a whole. Another one may hold foreign files: there
    only the files of agents are deleted, and the directory once it is empty.
    """
    done: list[str] = []
    for path in (*_own(state, _STATE, is_whole=state == DEFAULT_STATE), *_own(run, _RUN), *logs):
        if path.exists() or path.is_symlink():
            _delete(path)
            done.append(f"removed {path}")
    for directory in (state, run):
        if directory.is_dir() and not directory.is_mount():
            with contextlib.suppress(OSError):  # the directory holds foreign files: of a bridge, say
                directory.rmdir()
                done.append(f"removed {directory}")
    if state.is_dir() and any(state.iterdir()):
        done.append(f"left {state}: it holds what no agent has made")
    return done


def _own(directory: Path, patterns: tuple[str, ...], *, is_whole: bool = False) -> Iterator[Path]:
    if directory.is_dir():
        for pattern in ("*",) if is_whole else patterns:
            yield from sorted(directory.glob(pattern))


def _delete(path: Path) -> None:
    try:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    except OSError as error:
        raise ServiceError(f"cannot delete {path}: {error.strerror}. Is something still using it?") from None

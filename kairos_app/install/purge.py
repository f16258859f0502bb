"""Removes all of Kairos from a machine: service, Kubernetes, identity, ledger, sockets and logs."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from kairos_app.install import started_files
from kairos_app.install.installer import Installation
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.agent.state_files import DEFAULT_STATE, PURGING, agent_files, remove_shared_directories
from kairos_core.errors import KairosError, ServiceError
from kairos_core.host.written_files import WrittenFiles
from kairos_core.interfaces import Engine, Network
from kairos_core.registry.builtin_names import SAVED_CONFIG_DIRECTORY
from kairos_core.system.trees import delete_trees, explain_failure
from kairos_sdk.firewall.port_filter import remove_port_filter

_RUN = ("api.sock", "api.token", started_files.RECORD)


@dataclass(frozen=True, slots=True)
class Leftovers:
    """The parts of Kairos that `kairos uninstall --purge` removes."""

    installation: Installation | None
    engine: Engine | None
    state: Path
    run: Path
    logs: tuple[Path, ...] = ()
    networks: tuple[Network, ...] = ()
    remove_jobs: Callable[[], list[str]] = list


async def remove_all(remains: Leftovers) -> list[str]:
    """Remove Kairos from this machine, and return the steps done. After a failure, a second call removes the rest.

    The agent is stopped first, because it would restart Kubernetes. The jobs, the engine and the network interfaces are
    next, because their records are in the state directory. The service is last, because it records the path of the
    state directory. Raises KairosError.
    """
    done = remains.installation.stop() if remains.installation else []
    with without_agent(remains.state), _marking_failure(remains.state):
        with contextlib.suppress(KairosError):  # the caller removes the jobs again, and reports the error then
            done += await asyncio.to_thread(remains.remove_jobs)
        if remains.engine is not None:
            has_run = await remains.engine.service() is not None
            is_foreign = await remains.engine.foreign_kubernetes() is not None
            if is_foreign:  # after a hand-back, Kubernetes still needs the files
                await asyncio.to_thread(WrittenFiles(remains.state).release_manifests)
            else:
                await asyncio.to_thread(WrittenFiles(remains.state).converge, ())
            await remains.engine.remove()
            done += ["kept the Kubernetes that Kairos did not set up, and its data"] if is_foreign else []
            done += ["removed Kubernetes and its data"] if has_run else []
        if remains.state.is_dir():
            done += await remove_port_filter(remains.state)
            for network in remains.networks:
                await network.remove(remains.state)
        done += purge(remains.state, remains.run, remains.logs)
    return done + (remains.installation.uninstall(purge=True) if remains.installation else [])


@contextlib.contextmanager
def _marking_failure(state: Path) -> Iterator[None]:
    """Let a repeated purge skip its checks. The agent that has answered them is stopped by then."""
    try:
        yield
    except BaseException:
        with contextlib.suppress(OSError):
            (state / PURGING).touch(mode=0o600)
        raise


def is_purging(state: Path) -> bool:
    """Return True if a purge has failed half-way, and the agent has not run since."""
    return os.path.exists(state / PURGING)


@contextlib.contextmanager
def without_agent(state: Path) -> Iterator[None]:
    """Lock a state directory so that no agent can start. Raises StoreError if an agent is using it."""
    held = StateDirectory(state) if state.is_dir() else None
    try:
        yield
    finally:
        if held is not None:
            held.release()


def purge(state: Path, run: Path, logs: tuple[Path, ...] = ()) -> list[str]:
    """Delete an agent's state, sockets and logs; return the steps done. Raises ServiceError.

    Others may use the state directory too, so it is removed only if it is then empty.
    """
    files = [path for path in (*_state_files(state), *(run / name for name in _RUN), *logs) if os.path.lexists(path)]
    try:
        delete_trees(files, own_disks=files)
    except OSError as error:
        raise ServiceError(
            f"cannot delete all files of the agent: {explain_failure(error)}. Then run this command again"
        ) from None
    deleted = [*files, *remove_shared_directories(state)]
    done = [f"removed {log}" for log in logs if log in files]
    for directory in (state, run):
        if _remove_if_empty(directory):
            done.append(f"removed {directory}")
        elif any(path.is_relative_to(directory) for path in deleted):
            done.append(f"removed the agent's files in {directory}")
    if state.is_dir() and any(state.iterdir()):
        done.append(f"kept {state}: it contains files that Kairos did not create")
    return done


def _remove_if_empty(directory: Path) -> bool:
    try:
        directory.rmdir()
    except OSError:  # it is missing, is a mount point, or contains other files, such as a bridge's socket
        return False
    return True


def _state_files(state: Path) -> list[Path]:
    if state != DEFAULT_STATE:
        return agent_files(state)
    saved_config = state / SAVED_CONFIG_DIRECTORY
    return [saved_config, *(path for path in agent_files(state) if path.parent != saved_config)]

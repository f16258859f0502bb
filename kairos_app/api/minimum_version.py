"""Keeps commands and upgrades away from a Kairos that is older than `MINIMUM_VERSION`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.client_errors import OldAgentError
from kairos_core.errors import ControlError
from kairos_core.version import MINIMUM_VERSION, is_older, version_numbers

if TYPE_CHECKING:
    from kairos_app.api.status import StatusDocument


_SHOWN = 5

_CHECKED: ContextVar[set[Endpoint] | None] = ContextVar("checked", default=None)


@contextmanager
def with_version_check() -> Iterator[None]:
    """Mark the block as one command, whose clients ask each agent for its version before their first request."""
    token = _CHECKED.set(set())
    try:
        yield
    finally:
        _CHECKED.reset(token)


def needs_version_check(endpoint: Endpoint) -> bool:
    """Return True if a command is running, and has not yet accepted the version of the agent at this endpoint."""
    checked = _CHECKED.get()
    return checked is not None and endpoint not in checked


def check_version(endpoint: Endpoint, status: object) -> None:
    """Raise OldAgentError if this answer to `GET /api/v1/status` is that of an agent or a bridge that is too old."""
    match status:
        case {"me": {"version": str(version), "kind": kind}} if is_older(version, MINIMUM_VERSION):
            problem = f"runs Kairos {_release(version)}, and this command needs {MINIMUM_VERSION} or later"
            if kind == "operator":
                advice = "Stop it, and start it again with this Kairos: kairos bridge"
                raise OldAgentError(f"the bridge at {endpoint} {problem}. {advice}", "kairos bridge")
            raise OldAgentError(
                f"the agent at {endpoint} {problem}. Install Kairos {MINIMUM_VERSION} on that machine. "
                "If it is installed already, restart the agent: systemctl restart kairos",
                "systemctl restart kairos",
            )
    if (checked := _CHECKED.get()) is not None:
        checked.add(endpoint)


def member_versions(status: StatusDocument) -> list[tuple[str, str]]:
    """Return the name and the Kairos version of each machine, online or not.

    The version is empty once a machine has been offline for so long that its ledger entries have expired.
    """
    members = (each for each in status["machines"] if each["kind"] == "node" and each.get("state") != "removed")
    return [(each["name"], each["version"]) for each in members]


def refuse_old_versions(versions: Iterable[tuple[str, str]]) -> None:
    """Raise ControlError if a machine is too old for an upgrade. `versions` has each one's name and Kairos version."""
    old = sorted(
        {f"{name} has {_release(version)}" for name, version in versions if is_older(version, MINIMUM_VERSION)}
    )
    if not old:
        return
    more = f", and {len(old) - _SHOWN} more" if len(old) > _SHOWN else ""
    raise ControlError(
        f"nothing was changed, because every machine needs Kairos {MINIMUM_VERSION} or later "
        f"({', '.join(old[:_SHOWN])}{more}). First install {MINIMUM_VERSION}, with the command of that release: "
        f"kairos upgrade agent kairos-{MINIMUM_VERSION}-linux-ARCH.tar.gz. "
        "Start a machine that is offline, so that it follows, or give it up: kairos node remove NAME"
    )


def _release(version: str) -> str:
    """Return only the numbers, because the rest of a peer's text may be anything."""
    return ".".join(map(str, version_numbers(version)))

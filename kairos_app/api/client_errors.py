"""The errors of a request to the agent. A caller can tell from the type whether another attempt may succeed."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from kairos_app.api.clusters import all_clusters, missing_file_error, new_cluster_file
from kairos_core.errors import ControlError


class AgentError(ControlError):
    """The agent is not available. `remedy` is the command that fixes this."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


class InterruptionError(ControlError):
    """An agent or a master is slow, or has gone away, so the same request may succeed later."""


class NoAnswerError(InterruptionError):
    """The agent has received a request, and may have carried it out, but has not responded."""


class HungAgentError(AgentError, NoAnswerError):
    """The agent accepted a request but did not respond."""


class StoppedAgentError(AgentError, InterruptionError):
    """The agent has answered this client before, and now accepts no connection. It may be restarting."""


class OldAgentError(AgentError):
    """The agent or bridge runs a Kairos that is too old for this command."""


class LeftError(AgentError):
    """No agent is running, because this machine has left its network."""


class NotFoundError(ControlError):
    """The agent responded with 404."""


def left_error(mark: Path) -> LeftError:
    """Return the error for a machine that has left the network. It gives the reason, and explains how to rejoin."""
    with suppress(OSError):
        if b"revoked" in mark.read_bytes():
            return LeftError(
                "this machine was revoked, and has left its network. To use it again, stop the agent, remove Kairos "
                "with its Kubernetes data (kairos uninstall --purge), install it again, and have the administrator "
                "approve it (kairos admit).",
                "kairos uninstall --purge",
            )
    return LeftError("this machine has left its network. To rejoin, run: kairos join.", "kairos join")


def copy_error() -> AgentError:
    """Return the error for a machine that stays out of its network, because its disk is a copy."""
    erase = "kairos uninstall --purge && kairos install"
    return AgentError(
        "this machine's disk is a copy of another machine's, which was running. So Kubernetes is stopped here, and its "
        f"data is kept. To erase that data, and join as a new machine, run: {erase}. To use this machine instead of "
        "the original, without the changes since the copy, switch the original off permanently, and run: kairos join",
        erase,
    )


def no_cluster_error() -> AgentError:
    """Return the error for a computer without an agent or a cluster."""
    if missing := next(iter(all_clusters().values()), None):
        return AgentError(str(missing_file_error(missing)), "kairos cluster list")
    return AgentError(
        "this computer has no cluster yet. To create one, run: kairos deploy USER@HOST\n"
        f"To connect to one, copy /etc/kairos/kairos.yaml from one of its machines to {new_cluster_file()}, "
        "and run: kairos operator recover",
        "kairos deploy USER@HOST",
    )

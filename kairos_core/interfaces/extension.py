"""The interface with which a plugin does a part of a command that is not its own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from kairos_core.model import Finding, PeerId

__all__ = ["ClusterFileRequest", "Extension", "KubeconfigRequest", "Login"]


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeconfigRequest:
    """The options of `kairos get-kubeconfig --user`. None means that an option was not given."""

    api: str | None
    network_id: str | None
    wait: float | None
    user: str
    role: str | None
    ttl: float | None
    namespaces: tuple[str, ...]
    server: str | None
    as_json: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFileRequest:
    """The options of `kairos init --from`."""

    destination: str
    endpoint: str = ""
    region: str = ""
    ca: str = ""
    name: str = ""
    preferred: str = ""
    """Without `name`, the cluster with this name is meant if the copy has one."""
    same_network: bool = False
    """If False, the file gets a new token, for a rebuild."""


class Login(Protocol):
    """Root's access to a machine, for `kairos operator adopt`. The methods block, and raise KairosError."""

    name: str

    def exchange(self, request: bytes) -> bytes:
        """Return the agent's response to an HTTP request."""

    def write_key(self) -> None:
        """Put the new operator key into the machine's files."""

    def restart(self) -> None:
        """Restart the machine's agent."""


class Extension:
    """Runs within the operator's command, and may print and ask. Each method is optional, and may raise KairosError.

    Declare each method that you implement in the entry point group `kairos.extensions`, as `METHOD = "module"`. A
    command imports only the plugins that declare the method which it needs. Pass `api` to `ApiClient`.
    """

    def check_cluster(self, api: str | None, machine: str) -> Sequence[Finding]:
        """Return findings that `kairos doctor` shows once, however many machines it checks.

        With `kairos doctor NODE`, `machine` is that machine's name. Otherwise it is empty.
        """
        raise NotImplementedError

    def check_machines(self, api: str | None, node: str | None, bundle: Path | None) -> Mapping[str, list[Any]]:
        """Return what `kairos doctor --json` prints on one machine, or on all, by name. Save their support bundles."""
        raise NotImplementedError

    def check_new_master(self, api: str | None, peer: str, name: str) -> None:
        """Raise KairosError if the machine with this peer ID and name could not start as a master. Change nothing."""
        raise NotImplementedError

    def issue_kubeconfig(self, request: KubeconfigRequest) -> None:
        """Print a new kubeconfig for a user."""
        raise NotImplementedError

    def fetch_cluster_file(self, request: ClusterFileRequest) -> str:
        """Return the text of the cluster's file from the copy outside the cluster."""
        raise NotImplementedError

    def prepare_archive(self, machine: str, given: Path | None, without: tuple[str, ...]) -> tuple[Path, list[str]]:
        """Return the archive for `kairos upgrade agent`, and lines for its plan. Build one unless it is `given`.

        `machine` is an architecture as uname(2) names it. Add this computer's third-party plugins, except `without`.
        """
        raise NotImplementedError

    def log_in(self, hosts: Sequence[str], operator: PeerId) -> AbstractContextManager[Sequence[Login]]:
        """Log in to all machines, and check that their files can take the new operator key."""
        raise NotImplementedError

"""The members of k0s' etcd: lists them, finds the member of a node, and removes a member.

Source: cmd/etcd of k0sproject/k0s (list.go, leave.go, etcd.go); docs.k0sproject.io, remove_controller.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import urlsplit

from kairos_core import EngineError
from kairos_sdk.engine.drain import ClusterNode
from kairos_sdk.service.supervisor import run_program

CONTROL_NODE = "controlnode.autopilot.k0sproject.io"
"""The object that k0s' autopilot keeps for each controller; it waits for a lost controller until this is deleted."""

NO_MEMBERS = ("wrong storage type", "does not support external etcd cluster")
"""k0s' error messages when it does not use its embedded etcd. Source: cmd/etcd/etcd.go."""


@dataclass(frozen=True, slots=True)
class Member:
    """An etcd member: its name (the host name, unless k0s.yaml sets another) and its peer address."""

    name: str
    address: str


async def members(program: str, data_directory: str) -> tuple[Member, ...]:
    """Return the etcd members, or no members if the cluster uses another datastore. Raises EngineError."""
    try:
        _, output = await run_program(program, "etcd", "member-list", f"--data-dir={data_directory}", timeout=30.0)
    except EngineError as error:
        if any(words in str(error) for words in NO_MEMBERS):
            return ()
        raise
    try:
        found = json.loads(output)["members"].items()
        return tuple(Member(name, urlsplit(url).hostname or "") for name, url in found)
    except ValueError, KeyError, TypeError, AttributeError:
        raise EngineError("cannot list the members of etcd: unexpected output from 'k0s etcd member-list'.") from None


async def remove_member(program: str, data_directory: str, address: str) -> None:
    """Remove the etcd member that has this address. Raises EngineError, for example without a quorum."""
    arguments = ("etcd", "leave", f"--peer-address={address}", f"--data-dir={data_directory}")
    await run_program(program, *arguments, timeout=60.0)


def member_of(members: Iterable[Member], name: str, node: ClusterNode | None) -> Member | None:
    """Return the etcd member that runs on a node, if any. No I/O.

    It is matched by address, then by name. A worker is not matched by name, since a controller's machine may have the
    same one. (A controller that was promoted from a worker has no control plane label.)
    """
    by_address = [member for member in members if node is not None and member.address in node.addresses]
    by_name = [member for member in members if member.name.lower() == name.lower()]
    may_be_named = node is None or node.is_control_plane
    return next(iter(by_address or (by_name if may_be_named else ())), None)

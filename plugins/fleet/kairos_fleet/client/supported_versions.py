"""Refuses the commands that would put this Kairos together with a Kubernetes that it does not support."""

from __future__ import annotations

from contextlib import suppress

from kairos_core import KairosError, Upgrader, load_engine
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.definition.kubernetes_target import KIND
from kairos_fleet.rollout.order import Order
from kairos_sdk.engine.supported_versions import refusal_of_members
from kairos_sdk.errors import OperationError


def find_upgrader(engine: str) -> Upgrader | None:
    """Return an engine's upgrader, or None if this computer lacks it. The machines check again with their own."""
    with suppress(KairosError):
        return load_engine(engine).upgrader()
    return None


def version_problem(engine: str, version: str) -> str:
    """Return why this Kairos does not support a release, or ""."""
    upgrader = find_upgrader(engine)
    return upgrader.version_problem(version) if upgrader else ""


def refuse_old_members(client: RolloutClient) -> None:
    """Raise OperationError if a machine, even an offline one, has a Kubernetes that this Kairos does not support."""
    machines = client.machines()
    versions = [(each.name, each.kubernetes) for each in machines]
    for engine in sorted({each.engine for each in machines if each.engine}):
        if (upgrader := find_upgrader(engine)) and (refusal := refusal_of_members(upgrader, versions)):
            raise OperationError(refusal)


def refuse_old_undo(client: RolloutClient, order: Order) -> None:
    """Raise OperationError if an undo would take a machine back to a Kubernetes that this Kairos does not support."""
    if order.kind != KIND or order.previous is None:
        return
    version = order.previous["version"]
    is_changing = any(each.kubernetes == order.target["version"] for each in client.machines())
    if is_changing and (problem := version_problem(order.previous["engine"], version)):
        raise OperationError(
            f"nothing was changed, because {problem}. To get the objects from before the upgrade on the new version, "
            "restore a backup: kairos backup list"
        )

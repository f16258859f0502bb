"""Keeps the commands that act only on this machine from running when the user has selected another cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from kairos_app.cli.options import HAS_CLUSTER_OPTION
from kairos_core.errors import ControlError, KairosError
from kairos_core.system import IS_LINUX


def check_selected_cluster(paths: Sequence[Path] = (), *, is_disruptive: bool = False) -> None:
    """Raise ControlError if --cluster names a cluster that this machine is not in. `paths` are those of --config.

    $KAIROS_CLUSTER is set for a whole shell, so it counts only for a command that `is_disruptive` to a node.
    """
    context = click.get_current_context(silent=True)
    has_option = context is not None and HAS_CLUSTER_OPTION in context.meta
    if not has_option and not is_disruptive:
        return

    from kairos_app.api.clusters import VARIABLE, known_clusters, selected_name
    from kairos_app.cli.bridges.local_agent import has_agent_identity

    name = selected_name()
    if name is None:
        return
    own = _own_network(paths)
    is_node = own is not None or has_agent_identity()
    if not has_option and not is_node:
        return
    cluster = known_clusters().get(name)
    if cluster is None or cluster.network() != own:
        advice = "omit --cluster" if has_option else f"unset {VARIABLE}"
        raise ControlError(
            f"this command acts only on this machine, which is not known to be in the cluster {name!r}. "
            f"Run it on a machine of that cluster. To run it here, {advice}"
        )


def _own_network(paths: Sequence[Path]) -> tuple[str, str] | None:
    """Return the network hash and the network id of this machine's agent, or else of its configuration."""
    if not IS_LINUX:
        return None

    from kairos_app.cli.bridges.local_agent import LocalAgent
    from kairos_app.doctor.config_summary import summarize_config
    from kairos_app.install.installer import installed_configs
    from kairos_core.host.files import read_documents

    agent = LocalAgent.find()
    status = agent.status if agent else None
    if status and status["me"]["kind"] == "node":
        return status["network_hash"], status["network_id"]
    try:
        summary = summarize_config(read_documents(paths or [Path(each) for each in installed_configs()]))
    except KairosError:
        return None
    return summary.network, summary.network_id

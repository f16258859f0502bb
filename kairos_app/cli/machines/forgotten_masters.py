"""The part of `kairos cluster confirm` that restores a forgotten list of masters."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress
from kairos_app.cli.signing import Signer
from kairos_core.errors import ControlError
from kairos_core.model import READY_TIMEOUT


def restore_masters(client: ApiClient, node: str) -> bool:
    """Continue the cluster with the masters that `node` lists, and wait for them. Raises KairosError.

    Return False, and change nothing, if the cluster does not need that.
    """
    signer = Signer.find(client, "confirm a cluster")
    status = client.status()
    change = {"after": status["generation"], "trust": node}
    try:
        draft = client.post(change, "cluster", "continue")
    except ControlError:
        if status["verdict"].get("code") == "masters-forgotten":
            raise
        return False
    if signer:
        signer.confirm(draft)
    _wait_for_masters(client, draft)
    click.echo(printable(f"The masters of {draft['cluster_id']} are {', '.join(draft['masters'])}."))
    return True


def _wait_for_masters(client: ApiClient, draft: Mapping[str, Any]) -> None:
    progress = Progress(READY_TIMEOUT)
    while waiting := _unready_masters(client, draft):
        if progress.is_over:
            raise ControlError(f"the masters are restored, but {waiting} is not ready. See: kairos status")
        progress.report(f"Waiting for {waiting}")
        progress.pause()


def _unready_masters(client: ApiClient, draft: Mapping[str, Any]) -> str:
    """Return the names of the draft's online masters that are not ready. A draft has the end of each peer id."""
    status = client.status()
    if status["generation"] < draft["generation"]:
        return "the agent"
    ends = tuple(label.rstrip(")")[-8:] for label in draft["masters"])
    masters = (each for each in status["machines"] if each["alive"] and each["peer"].endswith(ends))
    unready = (each for each in masters if each["state"] != "ready" or not (each["role"] or "").startswith("master"))
    return ", ".join(each["name"] for each in unready)

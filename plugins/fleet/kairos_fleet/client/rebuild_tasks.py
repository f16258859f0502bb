"""Sends the tasks of a rebuild to a machine. `kairos_fleet.offsite.rebuild_tasks` lists them."""

from __future__ import annotations

import json

from kairos_app.api.retries import retry_read
from kairos_app.cli.progress import Progress
from kairos_app.cli.signing import Signer
from kairos_fleet.client.transfers import watch_downloads
from kairos_fleet.offsite.rebuild_tasks import task_to_sign


def run_task(signer: Signer, peer: str, **task: object) -> bool:
    """Wait until a machine has carried out a task, and return its answer. Raises KairosError."""
    text = json.dumps(task)
    request = {"peer": peer, "text": text, "signature": signer.key.sign(task_to_sign(peer, text)).hex()}
    watch = watch_downloads(signer.client, peer)
    progress = Progress()
    while not (answer := retry_read(signer.client.post, request, "fleet", "rebuild-tasks")).get("done"):
        if download := watch.describe():  # no pause, because the machine waits some seconds before it answers
            progress.report(f"  {download}")
    return answer.get("result") is True

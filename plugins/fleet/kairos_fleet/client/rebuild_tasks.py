"""Sends the tasks of a rebuild to a machine. `kairos_fleet.offsite.rebuild_tasks` lists them."""

from __future__ import annotations

import json

from kairos_app.cli.signing import Signer
from kairos_fleet.offsite.rebuild_tasks import task_to_sign


def run_task(signer: Signer, peer: str, **task: object) -> bool:
    """Wait until a machine has carried out a task, and return its answer. Raises KairosError."""
    text = json.dumps(task)
    request = {"peer": peer, "text": text, "signature": signer.key.sign(task_to_sign(peer, text)).hex()}
    while not (answer := signer.client.post(request, "fleet", "rebuild-tasks")).get("done"):
        pass  # the machine waits some seconds before it answers
    return answer.get("result") is True

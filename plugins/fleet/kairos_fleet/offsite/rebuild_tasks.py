"""The tasks of a new machine in a rebuild. The operator key signs each, for one machine.

{"task": "has-file", key, digest, size}             True if the plugin of this signed value has the file
{"task": "take-file", key, digest, size, source}    fetches it from the member `source`, and gives it to that plugin
{"task": "has-path", path}                          True if a file of the outside copy is at this path
"""

from __future__ import annotations

import asyncio
import json
import os
from contextlib import suppress

from kairos_core import JobHost, PeerId
from kairos_core.crypto.identity import is_signed_by
from kairos_fleet.messages import Message
from kairos_fleet.offsite.setup_files import files_of
from kairos_fleet.storage import Blobs
from kairos_sdk.errors import OperationError


def task_to_sign(peer: object, text: str) -> bytes:
    """Return the bytes that the operator key signs. A task that a member repeats does no harm."""
    return f"kairos rebuild task 1 {peer} {text}".encode()


def verify_task(host: JobHost, request: Message) -> Message:
    """Return the task in a request. Raises OperationError unless the operator key has signed it for this machine."""
    text = str(request.get("text"))
    with suppress(ValueError):
        signature = bytes.fromhex(str(request.get("signature")))
        if host.operator and is_signed_by(host.operator, task_to_sign(host.me.peer, text), signature):
            return dict(json.loads(text))
    raise OperationError("the operator key has not signed this request")


async def carry_out(host: JobHost, blobs: Blobs, task: Message) -> bool:
    """Carry out a verified task. Raises KairosError."""
    if task["task"] == "has-path":
        return await asyncio.to_thread(os.path.isfile, task["path"])
    [file] = files_of(task["key"], [(task["digest"], task["size"])])
    store = file.store_on(host)
    if task["task"] == "take-file" and not store.has(file.blob):
        await store.add(file.blob, await blobs.download(file.blob, [PeerId.parse(task["source"])]))
    return await store.is_intact(file.blob)

"""Has a master run the pods' commands before a backup, such as a database dump.

{"request": "run_commands", "claims", "run", "is_first"}  {"state": "working"},
                                                          {"state": "done", "replaces_freeze"} or
                                                          {"state": "failed", "message"}

The owner repeats the request until the commands have ended. `run` is a random ID.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from contextlib import suppress

from kairos_core import Drop, EngineError, KairosError, PeerId, ProtocolError, TransportError
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.exec import run_in_pod
from kairos_sdk.peers.masters import ask_a_master
from kairos_sdk.peers.messages import Message
from kairos_sdk.text import clean
from kairos_volumes.command_annotations import MAX_TIMEOUT, TIMEOUT, PodCommand, plan_commands
from kairos_volumes.record import CLAIM, is_token
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.steps import Steps
from kairos_volumes.volume import Volume

MAX_CLAIMS = 256
"""Claims in one request."""

MAX_TIME = MAX_TIMEOUT + 60
"""Seconds for the commands of all pods together."""

ATTEMPTS = 3
"""Times that the owner asks for the result, if the connection to the master fails."""


async def run_backup_commands(parts: SharedParts, volumes: Sequence[Volume]) -> bool:
    """Run the command of each pod of some claims that this machine owns, one pod after the other.

    Return True if every pod that writes to the claims has run one, so that no freeze is needed. Raises KairosError if a
    command fails. The error has neither its text nor its output.
    """
    request = {"request": "run_commands", "claims": [each.claim for each in volumes], "run": secrets.token_hex(8)}
    try:
        async with asyncio.timeout(MAX_TIME):
            master, reply = await _start(parts, request)
            while reply.get("state") == "working":
                reply = await _ask_again(parts, master, request)
    except TimeoutError:
        raise OperationError(f"the backup commands have not ended within {MAX_TIMEOUT // 3600} h") from None
    if reply.get("state") != "done":
        raise OperationError(clean(reply.get("message"), 400) or "a backup command failed")
    return reply.get("replaces_freeze") is True


async def _start(parts: SharedParts, request: Message) -> tuple[PeerId, Message]:
    """Return the first master that accepts the request, and its answer."""

    async def ask(master: PeerId) -> tuple[PeerId, Message]:
        return master, await parts.ask(master, {**request, "is_first": True})

    try:
        return await ask_a_master(parts.host, ask, "accept it")
    except KairosError as error:
        raise OperationError(f"cannot run the backup command: {error}") from None


async def _ask_again(parts: SharedParts, master: PeerId, request: Message) -> Message:
    for _ in range(ATTEMPTS):
        with suppress(TransportError):
            return await parts.ask(master, request)
        await asyncio.sleep(1)
    raise OperationError(f"the master {parts.name_of(master)} has stopped answering while the backup command ran")


class Commands:
    """Runs commands on a master, only for the machine that owns their claims. Only the pods' annotations name them."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._steps = Steps()
        self._runs: dict[str, object] = {}  # one for each machine and claim, so a machine cannot pile them up

    async def run(self) -> None:
        async with self._steps:
            await asyncio.Future()

    async def on_run_commands(self, caller: PeerId, request: Message) -> Message:
        claims = _read_claims(request)
        name = f"{caller} {min(claims)} "
        pods: Sequence[Object] = ()
        if request.get("is_first"):
            pods = await self._pods_near(caller, claims)
            await self._steps.cancel(name)
            self._runs[name] = request["run"]
        elif self._runs.get(name) != request["run"]:
            raise OperationError("the master's agent has restarted while the backup command ran")
        reply = await self._steps.poll(name + request["run"], lambda: self._run_all(pods, claims))
        if reply["state"] != "working" and self._runs.get(name) == request["run"]:
            del self._runs[name]
        return reply

    async def _pods_near(self, caller: PeerId, claims: Sequence[str]) -> Sequence[Object]:
        """Return the pods in the namespace and on the node of some claims, which the caller must own."""
        api = self._connect()
        for claim in claims:
            listing = await self._parts.ask(self._parts.me, {"request": "volumes", "skip": 0, "claim": claim})
            volumes = [Volume.from_json(each) for each in listing["volumes"]]
            if [each.owner for each in volumes] != [str(caller)]:
                raise OperationError(f"only the machine that has {claim} may ask for its backup command")
        namespace = claims[0].partition("/")[0]
        return await api.list("Pod", namespace=namespace, fields=f"spec.nodeName={volumes[0].node}")

    async def _run_all(self, pods: Sequence[Object], claims: Sequence[str]) -> Message:
        try:
            commands, replaces_freeze = plan_commands(pods, {claim.partition("/")[2] for claim in claims})
        except OperationError as error:
            return {"state": "failed", "message": str(error)}
        for command in commands:
            if failure := await self._failure_of(command):
                metadata = command.pod["metadata"]
                by_hand = f"kubectl -n {metadata['namespace']} exec {metadata['name']} -c {command.container} --"
                message = f"the backup command of the pod {metadata['name']} {failure}. Try it with: {by_hand} COMMAND"
                return {"state": "failed", "message": message}
        return {"state": "done", "replaces_freeze": replaces_freeze}

    async def _failure_of(self, command: PodCommand) -> str:
        """Run a command. Return how it has failed, or ""."""
        try:
            async with asyncio.timeout(command.timeout):
                code = await run_in_pod(self._connect(), command.pod, command.container, command.arguments)
        except TimeoutError:
            return f"has not ended within {command.timeout} s ({TIMEOUT}), and may still run"
        except EngineError as error:
            return f"failed: {error}"
        return f"failed with exit code {code}" if code else ""

    def _connect(self) -> KubernetesClient:
        if (kubeconfig := self._parts.host.kubeconfig) is None:
            raise EngineError("Kubernetes is not ready on this master")
        return KubernetesClient(kubeconfig.get_secret_value(), "kairos-volumes")


def _read_claims(request: Message) -> list[str]:
    """Return the claims of a request, which are in one namespace. Raises ProtocolError."""
    claims = request.get("claims")
    if isinstance(claims, list) and len(claims) <= MAX_CLAIMS and is_token(request.get("run")):
        are_valid = all(isinstance(each, str) and CLAIM.fullmatch(each) for each in claims)
        if are_valid and len({each.partition("/")[0] for each in claims}) == 1:
            return claims
    raise ProtocolError(Drop.MALFORMED, "a request for backup commands")

"""Creates this master's k0s join tokens, labels them with the master's node name, and replaces invalid ones.

Each token is a Secret in the cluster. The label lets another master delete them when this one is removed.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import re

from kairos_core import EngineError, NodePlan
from kairos_engine_k0s.binary import create_tokens
from kairos_engine_k0s.launch import ADMIN, HOME, Launch
from kairos_engine_k0s.tokens import authority_of, id_of
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

TOKENS = f"{HOME.state}/tokens.json"
"""The file with the tokens by role. Its existence also records that this machine has served a cluster."""

REVOCATIONS = f"{HOME.state}/revocations"
"""The file that stores the number of revoked machines at the time when the saved tokens were created."""

LABEL = "kairos-master"
_LABEL_VALUE = re.compile(r"[a-z0-9]([-.a-z0-9]{0,61}[a-z0-9])?")


class Issuer:
    """Issues this master's join tokens. It rarely replaces them, because each new token must be sent to every node."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._labeled: dict[str, str] = {}

    async def tokens(self, program: str, launch: Launch, plan: NodePlan) -> dict[str, str]:
        """Return a valid k0s join token for each role. Raises EngineError.

        The API server must be ready. A cluster started with `k0s --single` has no tokens.
        """
        tokens = await asyncio.to_thread(saved_tokens, self._disk, launch)
        if not launch.is_joinable:
            if not self._disk.path(TOKENS).exists():
                await finish_in_thread(self._disk.write, File(TOKENS, "{}\n"))
            return {}
        data = str(self._disk.path(launch.data_directory))
        count = f"{plan.revocations}\n"
        is_revoked = plan.revocations and await asyncio.to_thread(self._disk.read, REVOCATIONS) != count
        if tokens and not is_revoked and await self._label(program, data, tokens, plan.node_name):
            return tokens
        if tokens:  # after a crash in between, all of this is done again
            await run_program(program, "token", "invalidate", *map(id_of, tokens.values()), f"--data-dir={data}")
        tokens = await create_tokens(program, data)
        for file in (File(TOKENS, json.dumps(tokens) + "\n"), File(REVOCATIONS, count)):
            await finish_in_thread(self._disk.write, file)
        await self._label(program, data, tokens, plan.node_name)
        return tokens

    async def _label(self, program: str, data: str, tokens: dict[str, str], node_name: str) -> bool:
        """Label the Secrets of the join tokens with this node's name. Return False if a Secret no longer exists.

        This process labels the same tokens only once.
        """
        if tokens != self._labeled:
            names = (f"bootstrap-token-{id_of(token)}" for token in tokens.values())
            try:
                await _kubectl(program, data, "label", "secret", *names, _label_of(node_name), "--overwrite")
            except EngineError as error:
                if "(NotFound)" in str(error):
                    return False
                raise
            self._labeled = tokens
        return True


def saved_tokens(disk: Disk, launch: Launch) -> dict[str, str]:
    """Return the saved join tokens, or {} if they are damaged or belong to a different certificate authority."""
    authority = disk.read(f"{launch.data_directory}/pki/ca.crt")
    try:
        tokens: dict[str, str] = json.loads(disk.read(TOKENS) or "{}")
        authorities = {authority_of(token).strip() for token in tokens.values()}
    except ValueError, TypeError, AttributeError, EngineError:
        return {}
    return tokens if "worker" in tokens and (not authority or authorities == {authority.strip()}) else {}


async def invalidate_tokens_of(program: str, data: str, node_name: str) -> None:
    """Invalidate all join tokens that the named master has issued; do nothing for a worker. Raises EngineError."""
    await _kubectl(program, data, "delete", "secret", f"--selector={_label_of(node_name)}")


def _label_of(node_name: str) -> str:
    """Return the `KEY=VALUE` label for a node's join tokens. A name that is not a valid label value is hashed."""
    name = node_name.lower()
    value = name if _LABEL_VALUE.fullmatch(name) else hashlib.sha256(name.encode()).hexdigest()[:32]
    return f"{LABEL}={value}"


async def _kubectl(program: str, data: str, *arguments: str) -> None:
    await run_program(program, "kubectl", f"--kubeconfig={data}/{ADMIN}", *arguments, "--namespace=kube-system")

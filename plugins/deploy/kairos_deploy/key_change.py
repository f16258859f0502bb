"""The SSH logins of `kairos operator adopt HOST...`, which set a new operator key on installed machines."""

from __future__ import annotations

import asyncio
import re
import tempfile
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from kairos_app.cli.configuration.renew_config import config_with_operator
from kairos_core import PeerId
from kairos_deploy.config_file import default_path
from kairos_deploy.deployed_files import DeployedFiles
from kairos_deploy.facts import CONFIG, Facts
from kairos_deploy.machine import Machine, on_each, raise_for
from kairos_deploy.preflight import UNCHANGED, log_in_to_all
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import Connection, control_socket_in

MAX_FILE = 1 << 20

_DECIDES_KEY = re.compile(r"""(?m)^[^#\n]*\b(network_token["']?\s*:|operator["']?\s*:\s*["']?12D3)""")
"""Finds the settings that name an operator key. Kubernetes' tolerations have the word `operator` too."""


class Login:
    """A machine, as `kairos operator adopt` needs it. The methods block, and raise KairosError."""

    def __init__(self, machine: Machine, runner: asyncio.Runner) -> None:
        self.name = machine.name
        self._machine = machine
        self._runner = runner
        self._edits: dict[str, str] = {}

    async def prepare(self, operator: PeerId) -> None:
        """Work out the changes of the machine's files."""
        machine = self._machine
        await machine.inspect()
        if not machine.facts.has("service"):
            raise DeployError("Kairos is not installed as a service there.")
        paths = [path for path, text in machine.facts.files.items() if _DECIDES_KEY.search(text)]
        if not paths:
            raise DeployError(f"no file there has the token. Set p2p.operator to {operator} yourself, and omit it.")
        for path in paths:
            text = await self._read(path)
            if (edited := config_with_operator(text, operator, path)) != text:
                self._edits[path] = edited

    async def _read(self, path: str) -> str:
        content = Facts(await self._machine.ssh.step("read_file", path, str(MAX_FILE + 1))).get("content")
        try:
            if len(data := bytes.fromhex(content)) <= MAX_FILE:
                return data.decode()
        except ValueError:
            pass
        raise DeployError(f"{path} is too large, or not in UTF-8. Set p2p.operator there yourself, and omit it.")

    def exchange(self, request: bytes) -> bytes:
        """Return the agent's response to an HTTP request."""
        report = self._runner.run(self._machine.ssh.step("call_agent", b64encode(request).decode()))
        try:
            return b64decode(Facts(report).get("answer"))
        except ValueError:
            raise DeployError("the answer of its agent is damaged") from None

    def write_key(self) -> None:
        """Put the operator key into the machine's files."""
        facts = self._machine.facts
        deployed = DeployedFiles(default_path())
        for path, text in self._edits.items():
            self._runner.run(self._machine.ssh.step("replace_config", path, text))
            if path == CONFIG and deployed.is_own(self.name, facts.files[path], facts.config_age):
                deployed.record({self.name: text})  # or `deploy --update` would take this for a colleague's edit

    def restart(self) -> None:
        """Restart the machine's agent."""
        self._machine.say("restarting the agent with the new key")
        self._runner.run(self._machine.ssh.step("restart"))


@contextmanager
def logged_in(hosts: Sequence[str], operator: PeerId) -> Iterator[list[Login]]:
    """Log in to all machines, and check that their files can take the key. Raises KairosError."""
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kairos-deploy-")))
        runner = stack.enter_context(asyncio.Runner())
        try:
            connections = [Connection(host, control_socket_in(scratch, str(at))) for at, host in enumerate(hosts)]
        except ValueError as error:
            raise click.BadParameter(str(error)) from None
        machines = [Machine(each, max(map(len, hosts))) for each in connections]
        logins = {machine: Login(machine, runner) for machine in machines}
        try:
            raise_for(runner.run(log_in_to_all(machines)), UNCHANGED)
            raise_for(runner.run(on_each(machines, lambda each: logins[each].prepare(operator))), UNCHANGED)
            yield list(logins.values())
        finally:
            for each in connections:
                runner.run(each.close())

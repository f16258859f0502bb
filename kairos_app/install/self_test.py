"""Checks that an installation of Kairos can run on this machine. It uses only loopback, and writes no file."""

from __future__ import annotations

import asyncio
import pkgutil
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from kairos_app.install.bundled_plugins import OMITTED, read_names
from kairos_app.install.versions import running_tree
from kairos_core.config import parse_config
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring, NetworkKey
from kairos_core.crypto.token import Token, format_token, new_token
from kairos_core.errors import EngineError, KairosError, PluginError, TransportError
from kairos_core.interfaces import Stream, Transport, TransportHost
from kairos_core.interfaces.engine import Engine
from kairos_core.model import Address
from kairos_core.registry.builtin_names import DEFAULT_OFFERS, OWN_PLUGINS
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_sdk.engine.supported_versions import UPGRADE_FIRST

_TIMEOUT = 60.0
_NOT_IMPORTED = ("__main__", "kairos_core.system.windows")
"""Parts of the names of programs, and of the modules for Windows."""


def self_test() -> Iterator[str]:
    """Run the checks, and yield a line for each one that passes. Raises KairosError."""
    plugins = load_plugins()
    for record in plugins.records:
        if record.state == "failed":
            raise PluginError(
                f"the plugin {record.plugin} of {record.distribution} cannot be loaded: {record.reason.rstrip('.')}. "
                "Upgrade or remove it."
            )
    yield f"loaded {len({record.plugin for record in plugins.records})} plugins"
    if tree := running_tree():
        yield f"imported {_import_all(tree)} modules"
    for offer in plugins.offers(Kind.ENGINE).values():
        if problem := asyncio.run(_version_problem(offer.create)):
            raise EngineError(f"{problem}, which this machine runs. {UPGRADE_FIRST}")
    try:
        asyncio.run(asyncio.wait_for(_exchange(plugins), _TIMEOUT))
    except TimeoutError:
        raise TransportError(
            "the self-test's TLS connection to 127.0.0.1 timed out. Check that the firewall allows loopback."
        ) from None
    yield "opened a TLS stream"


async def _version_problem(create: Callable[[], Engine]) -> str:
    """Return why an engine does not support the Kubernetes that it has set up here, or "".

    The installed Kairos runs this test before it switches to this one, and may not know that limit.
    """
    with suppress(KairosError, OSError):  # as without root, or if the engine needs settings
        engine = create()
        if (upgrader := engine.upgrader()) and await engine.service():
            return upgrader.version_problem(await upgrader.installed() or "")
    return ""


def _import_all(tree: Path) -> int:
    """Import all bundled Kairos modules and Python's compiled modules. An agent imports these only on demand."""
    names = [module.name for module in pkgutil.iter_modules(map(str, tree.glob("lib/*/lib-dynload")))]
    site = tree / "lib/python3/dist-packages"
    # A third party's package may contain tests, or modules for optional libraries.
    packages = (site / f"kairos_{name}" for name in ("core", "sdk", "app", *OWN_PLUGINS))
    for file in sorted(file for package in packages for file in package.rglob("*.py")):
        names.append(".".join(file.relative_to(site).with_suffix("").parts).removesuffix(".__init__"))
    names = [name for name in names if not any(part in name for part in _NOT_IMPORTED)]
    omitted = {name.replace("-", "_") for name in read_names(tree / OMITTED)}
    names = [name for name in names if name.partition(".")[0] not in omitted]
    for name in names:
        try:
            import_module(name)
        except ImportError as error:
            raise PluginError(f"cannot import {name}: {error}. Install Kairos again.") from error
    return len(names)


class _Host(TransportHost):
    """One end of the test stream."""

    def __init__(self, token: Token) -> None:
        self.identity = Identity(secrets.token_bytes(32))
        self._keyring = Keyring(token)
        self.accepted: asyncio.Queue[Stream] = asyncio.Queue()

    def network_keys(self) -> tuple[NetworkKey, ...]:
        return self._keyring.accepted(time.time())

    def datagram_received(self, data: bytes, source: Address) -> None:
        """Ignore the datagram."""

    def stream_accepted(self, stream: Stream) -> None:
        self.accepted.put_nowait(stream)

    def dropped(self, drop: str) -> None:
        """Ignore a report of dropped traffic. If the handshake fails, `connect` raises an error anyway."""


async def _exchange(plugins: PluginRegistry) -> None:
    token = new_token(secrets.choice)
    provider = plugins.get(Kind.TRANSPORT, DEFAULT_OFFERS[Kind.TRANSPORT])
    text = f"p2p: {{network_token: {format_token(token)}, transport: {{port: 0, listen: [127.0.0.1]}}}}"
    settings = parse_config([("the self-test", text)], plugins.sections()).settings
    client: Transport = provider.create(settings)
    server: Transport = provider.create(settings)
    host = _Host(token)
    message = secrets.token_bytes(1000)
    try:
        await client.start(_Host(token))
        outgoing = await client.connect(Address("127.0.0.1", await server.start(host)))
        await outgoing.send(message)
        if await (await host.accepted.get()).receive() != message:
            raise TransportError(
                "the self-test's TLS connection to 127.0.0.1 delivered the wrong bytes. Report this as a bug."
            )
    finally:
        await client.close()
        await server.close()

"""Lets a command join the network while the command runs. It needs no root, and starts no tunnel, jobs or HTTP API."""

from __future__ import annotations

import asyncio
import socket
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import yaml

from kairos_app.api.clusters import selected_cluster, selected_name
from kairos_app.cli.agent.log_format import set_up_logging, show_names_in_logs
from kairos_app.cli.agent.run_node import first_error, operator_keys
from kairos_app.cli.bridge import joining_settings, read_operator_config
from kairos_app.cli.bridges.rootless import unprivileged
from kairos_core.errors import KairosError, TransportError
from kairos_core.host.files import write_whole
from kairos_core.interfaces.job import JobHost
from kairos_core.interfaces.peer_service import PeerService
from kairos_core.system import IS_LINUX
from kairos_core.system.files import make_private_directory
from kairos_sdk.system import event_loop

__all__ = ["RootlessMember"]

_NEEDS_APPROVAL = (
    "this token is not enough to join the network. Use a file from kairos create-config --renew; or run with "
    "--state DIRECTORY --timeout inf, and ask the administrator to run: kairos admit"
)
_IN_MEMORY = Path("/dev/shm")  # noqa: S108 - only the parent of a private directory


class RootlessMember:
    """Joins the network temporarily, for a command that accepts options such as --token (see `joining_options`)."""

    def __init__(self, command: str, options: dict[str, Any], *, name: str = "") -> None:
        """Read the configuration for joining the network. `options` are the command's flags, and may include
        `log_level`. The member's `name` is COMMAND-HOSTNAME by default.

        Raises ConfigError.
        """
        from kairos_core.agent.assembly import network_block
        from kairos_core.config.hostname import plain_hostname
        from kairos_core.registry.registry import load_plugins

        # Never the default cluster, because a manifest gives the token away.
        if not (options["token"] or options["paths"]) and selected_name() and (cluster := selected_cluster()):
            options = {**options, "paths": (cluster.file,)}
        plugins = load_plugins()
        # Use neither the port nor the name of an agent on this machine.
        any_port = {"transport": {"port": 0}} if "p2p.transport" in plugins.sections() else {}
        p2p = dict(joining_settings({"log_level": "warning", **options})) | any_port
        flags = {"hostname": name or plain_hostname(f"{command}-{socket.gethostname()}"), "p2p": p2p}
        self._command = command
        self._config = unprivileged(read_operator_config(command, options, flags, plugins))
        self._p2p = network_block(self._config)

    def cloud_config(self) -> str:
        """Return a cloud-config with only the token and the discovery settings. All other secrets are left out."""
        p2p = self._p2p
        seeds = {name: [str(each) for each in getattr(p2p, name) or ()] for name in ("peers", "relays", "bootstrap")}
        block = {
            "network_token": p2p.network_token.get_secret_value(),
            "network_id": p2p.network_id,
            "disable_dht": p2p.disable_dht,
            **({} if p2p.nat_probing else {"nat_probing": False}),
            **({"operator": str(p2p.operator)} if p2p.operator else {}),
            **{name: addresses for name, addresses in seeds.items() if addresses},
        }
        return "#cloud-config\n" + yaml.safe_dump({"p2p": block})

    def run(
        self,
        work: Callable[[JobHost], Awaitable[None]],
        state: Path | None = None,
        *,
        key: bytes | None = None,
        peer_services: Mapping[str, PeerService] | None = None,
    ) -> None:
        """Join the network, run `work` until it ends or a signal arrives, and then leave. Raises KairosError.

        `work` starts before any peer is found. `state` keeps the identity; by default each run has a new one.
        `key` sets the 32 private bytes of a new identity. `peer_services` add to or replace the plugins'.
        """
        from kairos_core.agent.agent import Node
        from kairos_core.registry.registry import load_plugins

        failures: list[KairosError] = []

        async def serve(node: Node) -> None:
            task = asyncio.current_task()
            assert task is not None
            event_loop.on_signals(task.cancel, "SIGINT", "SIGTERM", "SIGHUP")
            try:
                await work(node.job_host)
            except KairosError as error:  # raised after leaving; otherwise the other nodes would still list this one
                is_pending = node.enrollment and node.enrollment.waiting
                error.args = (node.driver.replica.names.insert(str(error)),)
                failures.append(TransportError(_NEEDS_APPROVAL) if is_pending else error)

        set_up_logging(self._p2p.loglevel)
        prefix = f"kairos-{self._command}-"
        parent = _IN_MEMORY if IS_LINUX and _IN_MEMORY.is_dir() else None
        with nullcontext(str(state)) if state else tempfile.TemporaryDirectory(prefix=prefix, dir=parent) as directory:
            plugins = load_plugins(self._p2p.plugins.disabled)
            keys = operator_keys(self._config)
            own = Path(directory, self._command)
            if key and not (own / "identity").exists():
                make_private_directory(own)
                write_whole(own / "identity", key)
            node = Node(self._config, plugins, own, "operator", keys)
            node.parts.peer_services.update(peer_services or {})
            show_names_in_logs(node.driver.replica.names.insert)
            try:
                event_loop.run(node.run(serve))
            except ExceptionGroup as group:
                raise first_error(group) from group
        if failures:
            raise failures[0]
        if node.has_left:
            raise TransportError(
                "this machine's access to the network was revoked. Ask the administrator for a new configuration file"
            )

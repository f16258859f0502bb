"""`kairos start` runs a node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kairos_app.cli.agent.run_node import Listening, run_node
from kairos_app.cli.options import PLACES, config_option, state_option
from kairos_core.host.memory import permanent_objects
from kairos_core.system import IS_LINUX

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.registry.registry import PluginRegistry

type Documents = Sequence[tuple[str, str]]
"""Cloud-config files: name and text."""


DEFAULT_RUN = Path("/run/kairos")
_M_ARENA_MAX = -8

run_dir_option = click.option(
    "--run-dir",
    type=click.Path(path_type=Path),
    default=DEFAULT_RUN,
    show_default=True,
    help="Directory of the API socket.",
)


@click.command()
@config_option(f"Cloud-config file or directory; may be repeated.  [default: {PLACES}]")
@state_option
@run_dir_option
@click.option("--api", help="Serve the API over TCP too, for example 127.0.0.1:8080.")
def start(paths: tuple[Path, ...], state: Path, run_dir: Path, api: str | None) -> None:
    """Run the agent: find peers, take a role, start Kubernetes."""
    from kairos_app.install.agent_protection import protect_agent
    from kairos_app.install.trial import watched

    _use_one_arena()
    protect_agent()
    with watched(state):
        with permanent_objects():
            from kairos_app.install.deployed_files import repair_deployed_files
            from kairos_app.install.firewall_repair import finish_opening
            from kairos_core.agent.state_files import prune_record
            from kairos_core.host.damaged_files import delete_old_ledgers
            from kairos_core.host.files import DEFAULT_DIRECTORIES
            from kairos_core.registry.registry import load_plugins

            places = paths or tuple(filter(Path.is_dir, DEFAULT_DIRECTORIES))
            repair_deployed_files(places, state)
            plugins = load_plugins()
            config, digest = _in_child_process(lambda: _agent_config(paths, plugins, state))
        finish_opening(state)
        prune_record(state)
        delete_old_ledgers(state / "ledger")
        listening = Listening(run_dir, api)
        listening.files_digest = digest
        run_node(replace(config, paths=tuple(map(str, places))), plugins, state, "node", listening)


def _use_one_arena() -> None:
    """Make glibc's threads share one heap, because malloc_trim(3) cannot shrink the others. Source: mallopt(3)."""
    import ctypes

    if IS_LINUX and (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)):
        mallopt(_M_ARENA_MAX, 1)


def _agent_config(paths: Sequence[Path], plugins: PluginRegistry, state: Path) -> tuple[Config, str]:
    """Return the agent's configuration, and the digest of its files."""
    from kairos_app.doctor.file_permissions import make_private
    from kairos_app.install.agent_config import agent_config
    from kairos_app.install.started_files import digest_of
    from kairos_core.host.files import read_documents

    documents = read_documents(paths)
    config = agent_config(documents, plugins, state)
    make_private(documents, config)
    return config, digest_of(documents)


def read_config(documents: Callable[[], Documents], plugins: PluginRegistry, *, allow_missing: bool = False) -> Config:
    """Parse the files of a bridge. For `allow_missing`, see `parse_with_plugins`. Raises ConfigError."""

    def read() -> Config:
        from kairos_app.doctor.file_permissions import make_private
        from kairos_core.registry.configuration import parse_with_plugins

        files = documents()
        config = parse_with_plugins(files, plugins, allow_missing=allow_missing)
        make_private(files, config)
        return config

    return _in_child_process(read)


def _in_child_process[Result](read: Callable[[], Result]) -> Result:
    """Parse the configuration in a short-lived child process, so the agent does not keep the validator's 15 MB.

    Meanwhile this process imports the modules of a node.
    """
    from kairos_sdk.host.fork_call import ForkCall

    reading = ForkCall(read)
    import kairos_app.api.server
    import kairos_app.control.agent_control  # noqa: F401

    if IS_LINUX:
        from kairos_core.host.netlink_requests import message_classes

        message_classes()  # once a thread has started, this would import all of pyroute2
    return reading.result()

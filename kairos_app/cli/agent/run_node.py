"""Runs an agent or a bridge in this process: its node, API, log and signals."""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_app.cli.agent.log_format import set_up_logging, show_names_in_logs
from kairos_core.errors import ConfigError, StoreError
from kairos_core.model import Address
from kairos_sdk.system import event_loop

if TYPE_CHECKING:
    from kairos_app.api.server import Served
    from kairos_app.control.agent_control import AgentControl
    from kairos_core.agent.agent import Node, Work
    from kairos_core.config import Config
    from kairos_core.crypto.identity import Identity
    from kairos_core.registry.registry import PluginRegistry
    from kairos_sdk.service.sd_notify import Notifier

LOOK_FOR_RETURN = 2.0
"""Seconds between two checks of the marker file of a machine that has left. When it is deleted, the machine rejoins."""


class Listening:
    """The addresses on which the API of this process listens."""

    def __init__(self, run_dir: Path, tcp: str | None) -> None:
        """Parse the API addresses. `:PORT` means all IPv4 addresses, as in EdgeVPN scripts. Raises ConfigError."""
        self.run_dir = run_dir
        self.idle_limit: int | None = None  # only for a bridge that was started on demand; see `IdleTimer`
        self.files_directory: Path | None = None  # where the API stores uploads, if not in the state directory
        self.user: int | None = None  # only for a bridge whose socket belongs to the user of sudo
        self.files_digest = ""  # only for an agent; see `started_files`
        if tcp and tcp.startswith(":") and tcp[1:].isdecimal():
            tcp = f"0.0.0.0{tcp}"  # noqa: S104 - requested; beyond loopback each request needs the token
        try:
            self.tcp = Address.parse(tcp) if tcp else None
        except ValueError as error:
            raise ConfigError(f"--api: {error}") from None

    @classmethod
    def on_free_port(cls, run_dir: Path) -> Listening:
        """Let the system choose a loopback port, so that no server of the user finds its own port taken."""
        listening = cls(run_dir, None)
        listening.tcp = Address("127.0.0.1", 0)
        return listening


def run_node(config: Config, plugins: PluginRegistry, state: Path, kind: str, listening: Listening) -> None:
    """Run the agent or `kairos bridge` until it gets SIGINT or SIGTERM. Raises KairosError."""
    from kairos_app.api.app import route_table
    from kairos_app.api.server import Listen, serving
    from kairos_app.api.sessions import sudo_or_own_uid
    from kairos_app.control.agent_control import AgentControl
    from kairos_app.doctor.hidden_jobs import jobs_hidden_from_laptops
    from kairos_app.install.this_agent import RESTART_SIGNAL, run_command_again
    from kairos_sdk.service.sd_notify import Notifier

    plugins = plugins.without_disabled(config)
    set_up_logging(config.p2p.loglevel if config.p2p else "info")
    notifier = Notifier()
    _wait_for_rejoin(state, notifier)
    _warn(*config.warnings, *plugins.warnings, *_load_failures(plugins).values())
    node = _make_node(config, plugins, state, kind)
    _wait_if_copy(node, notifier)
    routes = route_table(plugins, config.settings, failures=node.parts.failures)
    _accept_failures(node)
    _warn(*jobs_hidden_from_laptops(node.parts.jobs, plugins))
    show_names_in_logs(node.driver.replica.names.insert)
    tcp = (listening.tcp.host, listening.tcp.port) if listening.tcp else None
    listen = Listen(listening.run_dir / "api.sock", tcp, listening.run_dir / "api.token", user=listening.user)
    _share_paths(node, listening)
    requests: set[str] = set()

    async def serve(running: Node) -> None:
        stop = asyncio.Event()

        def stop_for(request: str) -> None:
            requests.add(request)
            stop.set()

        event_loop.on_signals(lambda: stop_for("exit"), "SIGINT", "SIGTERM")
        if RESTART_SIGNAL:
            asyncio.get_running_loop().add_signal_handler(RESTART_SIGNAL, stop_for, "restart")
        control = AgentControl(running)
        async with serving(control, listen, routes) as served, asyncio.TaskGroup() as tasks:
            background = tasks.create_task(control.run())
            if any(route.path == "/" for route in routes):
                code = served.sessions.new_code(sudo_or_own_uid()) if kind == "operator" else ""
                _print_dashboard_link(served.endpoints[-1], listen.token_file, code)
            _report_running(running, kind, notifier, listening)
            await _until_stopped(stop, running, control, served, listening)
            if requests != {"restart"}:
                notifier.stopping()
            background.cancel()

    _run_watched(node, _run_measured(node, serve))
    if requests == {"restart"}:
        run_command_again()
    if node.is_copy:
        run_node(config, plugins, state, kind, listening)
    if node.has_left:
        _wait_for_rejoin(state, notifier)


async def _run_measured(node: Node, serve: Callable[[Node], Work]) -> None:
    """Run a node that tells the others how well its machine suits a master's role."""
    from kairos_app.control.fitness import FitnessCheck

    fitness = FitnessCheck(node)

    async def serve_and_check(running: Node) -> None:
        async with asyncio.TaskGroup() as tasks:
            checking = tasks.create_task(fitness.run())
            await serve(running)
            checking.cancel()

    await fitness.measure()
    await node.run(serve_and_check)


def _run_watched(node: Node, work: Awaitable[None]) -> None:
    from kairos_core.agent.loop_watchdog import LoopWatchdog

    try:
        event_loop.run(LoopWatchdog(node.parts.warnings).watch(work))
    except ExceptionGroup as group:
        raise first_error(group) from group


def _load_failures(plugins: PluginRegistry) -> dict[str, str]:
    return {record.plugin: record.failure for record in plugins.records if record.state == "failed"}


def _accept_failures(node: Node) -> None:
    """Log the providers that the node leaves out. Raises PluginError if an unconfirmed change has broken one."""
    from kairos_app.install.plugin_failures import accept_failures

    failures = {
        f"{kind} {name}": f"the {kind} provider {name!r} is left out: {reason}"
        for (kind, name), reason in node.parts.failures.items()
    }
    _warn(*failures.values())
    # A plugin may refuse to load where it is not needed. That counts only if the configuration has settings for it.
    refused = {each.plugin: str(each) for each in node.plugins.failures if each.has_refused and node.config.unchecked}
    accept_failures(node.state_directory, failures | refused | _load_failures(node.plugins))


def _report_running(node: Node, kind: str, notifier: Notifier, listening: Listening) -> None:
    from kairos_app.install.started_files import record_start

    if listening.files_digest:
        record_start(listening.run_dir, listening.files_digest)
    logging.getLogger("kairos").info("%s is running with the peer id %s", kind, node.driver.me)
    program = "agent" if kind == "node" else "bridge"
    notifier.ready(f"the {program} is running; see: kairos status")


async def _until_stopped(
    stop: asyncio.Event, node: Node, control: AgentControl, served: Served, listening: Listening
) -> None:
    """Wait for `stop`. In a bridge that was started on demand, also return when it is idle."""
    if listening.idle_limit is None:
        await stop.wait()
        return
    from kairos_app.cli.bridges.idle_bridge import IdleBridge

    await IdleBridge(node, listening.run_dir, served, control.failover).run(stop, listening.idle_limit)


def _make_node(config: Config, plugins: PluginRegistry, state: Path, kind: str) -> Node:
    from kairos_app.install.trial import Trial
    from kairos_core.agent.agent import Node
    from kairos_sdk.host.agent_proxy import use_proxy

    if kind == "node" and config.p2p:  # a laptop has the same file, but is often in another network
        use_proxy(config.p2p)
    _enter_network(config, plugins, state, kind)
    keys = operator_keys(config) if kind == "operator" else ()
    return Node(config, plugins, state, kind, keys, is_in_rollout=lambda: Trial(state).is_open)


def _share_paths(node: Node, listening: Listening) -> None:
    """Tell the node's jobs where its API and its uploads are."""
    node.job_host.api_socket = (listening.run_dir / "api.sock").absolute()
    if listening.files_directory:
        node.job_host.files_directory = listening.files_directory


def _warn(*messages: str) -> None:
    for message in messages:
        logging.getLogger("kairos").warning("%s", message)


def _enter_network(config: Config, plugins: PluginRegistry, state: Path, kind: str = "node") -> None:
    """Put the state files of the configured network in place. Raises KairosError.

    If the machine comes from another network, a change that is still being tested is undone: nobody could confirm it.
    """
    from kairos_app.install.network_files import enter_network, files_network, network_name
    from kairos_app.install.trial import Trial, TrialStep
    from kairos_core.agent.standalone import with_network
    from kairos_core.agent.state_directory import StateDirectory

    if kind != "node" or with_network(config, plugins).p2p is None:  # the agent refuses the latter
        return
    name = network_name(config)
    trial = Trial(state)
    locked = StateDirectory(state)
    try:
        if files_network(state, name) != name:
            _warn("this machine is now in another network; settings that were applied in the previous one are not used")
            if trial.step in (TrialStep.PENDING, TrialStep.FAILED):
                trial.restore()
            trial.close()
        enter_network(state, name)
    except OSError as error:
        raise StoreError(
            f"cannot set aside the files of the previous network in {state}: {error.strerror}. Free some space, or "
            "check the disk"
        ) from error
    finally:
        locked.release()


def operator_keys(config: Config) -> list[Identity]:
    """Return this machine's operator keys, so `kairos bridge` can join with an outdated token. Raises ConfigError."""
    from kairos_app.cli.operator_key import read_keys
    from kairos_core.agent.assembly import network_block, operator_of

    operator = operator_of(network_block(config))
    return [key for key in read_keys().values() if key.peer_id == operator] if operator else []


def _print_dashboard_link(endpoint: str, token_file: Path, code: str = "") -> None:
    """Print the dashboard's link if the API listens on TCP. Print only to a terminal: the link has the API token."""
    if endpoint.startswith("http") and sys.stderr.isatty():
        sign_in = f"&code={code}" if code else ""
        print(f"Open {endpoint}/#token={token_file.read_text().strip()}{sign_in}", file=sys.stderr)


def _wait_for_rejoin(state: Path, notifier: Notifier) -> None:
    """Sleep until `kairos join` lets this machine rejoin. If the agent exited, the init system would restart it."""
    from kairos_core.agent.state_directory import finish_leaving, has_left, left_mark

    if not has_left(state):
        return
    from kairos_app.api.client_errors import left_error
    from kairos_app.install.this_agent import run_command_again

    finish_leaving(state)
    why = str(left_error(left_mark(state))).removesuffix(".")
    _warn(why)
    notifier.ready(why)
    while has_left(state):
        time.sleep(LOOK_FOR_RETURN)
    # Start a new process, because the configuration may have changed, possibly to another network.
    run_command_again()


def _wait_if_copy(node: Node, notifier: Notifier) -> None:
    """On a copy of a running machine's disk, wait until `kairos join` lets it take over. Then start a new process."""
    if not node.is_held_copy:
        return
    from kairos_app.api.client_errors import copy_error
    from kairos_app.install.this_agent import run_command_again

    why = str(copy_error())
    _warn(why)
    notifier.ready(why)
    event_loop.run(node.wait_as_copy())
    run_command_again()


def first_error(group: ExceptionGroup[Exception]) -> Exception:
    """Return the first error in an ExceptionGroup, which is the error that cancelled the other tasks."""
    error: Exception = group
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error

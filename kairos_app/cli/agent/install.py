"""`kairos install`: installs the agent or a relay as a service, on this machine or in an image."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from kairos_app.cli.agent.repairs import Repairs, reboot
from kairos_app.cli.agent.run_node import Listening
from kairos_app.cli.agent.start import DEFAULT_RUN
from kairos_app.cli.examples import examples
from kairos_app.cli.options import PLACES, config_option, state_option
from kairos_app.cli.plugins.plugin_commands import find_plugin_command
from kairos_app.cli.token import GET_KUBECONFIG
from kairos_app.doctor.config_check import check_config, check_plugins
from kairos_app.doctor.config_summary import summarize_config
from kairos_app.doctor.file_permissions import Document, make_private, public_documents, secrecy
from kairos_app.doctor.host_checks import examine_foreign_kubernetes, examine_service, possible_previews
from kairos_app.doctor.kairos_image import examine_image, lasting_directory
from kairos_app.doctor.plugin_settings import as_the_agent
from kairos_app.health.summary import as_warning
from kairos_app.install.agent_config import agent_config, has_run
from kairos_app.install.definition import AgentService, RelayService
from kairos_app.install.directory_checks import examine_directories
from kairos_app.install.executable import foreign_owner, program_in, running_program
from kairos_app.install.init_system import Init, find_init, running_init
from kairos_app.install.installer import Installation, Outcome
from kairos_app.install.obstacles import find_obstacles, is_certain, is_harmful
from kairos_app.install.started_files import were_edited
from kairos_app.install.unwritten_files import UnwrittenFile, unwritten_files
from kairos_core.agent.assembly import network_block
from kairos_core.cluster.election.rounds import JOIN_ONLY
from kairos_core.errors import ConfigError, ServiceError
from kairos_core.host.files import DEFAULT_DIRECTORIES, read_documents
from kairos_core.model import Finding, Severity
from kairos_core.registry.builtin_names import RELAY_COMMAND
from kairos_core.registry.registry import load_plugins
from kairos_core.system import is_root

HERE = Path("/")

_EXAMPLES = examples(
    {
        "sudo kairos install": "Start the agent with /etc/kairos/kairos.yaml, now and at each boot.",
        "sudo kairos install --root /mnt/image": "Add the service to a mounted OS image.",
    }
)


@click.command(epilog=_EXAMPLES)
@config_option(f"Cloud-config file or directory; may be repeated.  [default: {PLACES}, read at each start]")
@state_option
@click.option("--api", default="", help="Serve the API over TCP too, for example 127.0.0.1:8080.")
@click.option("--now/--no-now", default=True, show_default=True, help="Start it now, or only at the next boot.")
@click.option(
    "--root",
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    default=HERE,
    help="Install into the image in this directory; implies --no-now. All other paths refer to the image.",
)
@click.option("--relay", is_flag=True, help="Install a relay instead of the agent; OPTIONS are passed to: kairos relay")
@click.argument("options", nargs=-1, metavar="[-- OPTIONS]")
def install(  # noqa: PLR0913, PLR0917 - one for each option
    paths: tuple[Path, ...], state: Path, api: str, now: bool, root: Path, relay: bool, options: tuple[str, ...]
) -> None:
    """Install the agent as a service that starts at boot.

    Give every machine the file from `kairos init` as /etc/kairos/kairos.yaml, and run this command there. It refuses
    an invalid configuration, and a machine whose web server would lose its ports to k3s. On a terminal, it offers to
    open the firewall, and to turn on a Raspberry Pi's memory cgroup with a reboot. If the doctor still finds that this
    machine cannot join, it installs the service all the same, and exits with status 1.

    The service uses systemd or OpenRC, and runs this installation of Kairos. Running the command again changes
    nothing; with different options, or after an edit of the configuration, it restarts the agent.
    """
    now = now and root == HERE
    init = find_init(root, must_run=now)
    if relay:
        _check_relay(options)
        _install(init.for_relay(), RelayService(_program(root), options), root, now=now)
        return
    if options:
        raise click.UsageError(f"unexpected argument {options[0]!r}: OPTIONS are accepted only with --relay.")
    configs = [_absolute(path, root, "--config") for path in paths]
    state = _absolute(state, root, "--state")
    documents, conflicts = _check_configuration(configs, root, api, state)
    service = AgentService(
        program=_program(root),
        configs=tuple(map(str, configs)),
        state=str(state),
        api=api,
    )
    # An image will run on another machine, and without root the installation fails anyway.
    repairs = _prepare_machine(documents, state, may_ask=now) if _is_live(root) and is_root() else Repairs((), state)
    if _is_live(root) and were_edited(DEFAULT_RUN, documents):
        Installation(init, is_live=True).require_restart()
    outcome = _install(init, service, root, now=now and not repairs.needs_reboot)
    obstacles = [*repairs.obstacles, *(filter(is_certain, conflicts) if _is_live(root) else ())]
    if obstacles:
        _suggest_fixes(init)
    elif outcome.started or repairs.needs_reboot:
        _suggest_next_steps(documents)
    if repairs.needs_reboot:
        reboot()
    if any(map(is_certain, obstacles)):
        sys.exit(1)


def _prepare_machine(documents: Sequence[Document], state: Path, *, may_ask: bool) -> Repairs:
    """Warn of the running machine's obstacles, and offer repairs. Raises ServiceError if the agent must not start."""
    found = find_obstacles(documents, state)
    if harmful := next(filter(is_harmful, found), None):
        raise ServiceError(f"the agent was not installed, because {as_warning(harmful)}")
    if not has_run(state):
        found += examine_directories(summarize_config(documents).engine)
    repairs = Repairs(found, state)
    for each in repairs.obstacles:
        _warn(as_warning(each))
    if may_ask and sys.stdin.isatty():
        if repairs.offer_firewall():
            repairs.confirm_firewall(find_obstacles(documents, state))
        repairs.offer_cgroup()
    return repairs


def _is_live(root: Path) -> bool:
    """Return True if the service is for the running system, and not for an image or a chroot."""
    return root == HERE and running_init() is not None


def _install(init: Init, service: AgentService | RelayService, root: Path, *, now: bool) -> Outcome:
    is_live = _is_live(root)
    outcome = Installation(init, root, is_live=is_live).install(service, now=now)
    _report(outcome, init, is_running=now and is_live)
    return outcome


def _program(root: Path) -> tuple[str, ...]:
    """Return the command line that runs this installation, as seen from inside `root`. Raises ServiceError."""
    running = running_program(os.path.abspath(sys.argv[0]), sys.executable)
    program = program_in(root, running)
    if owned := foreign_owner(running[0]):
        _warn(f"{owned} is writable by non-root users, who could use it to become root. Install it in /opt as root.")
    return program


def _check_relay(options: tuple[str, ...]) -> None:
    """Reject options that would make `kairos relay` fail at every boot. Raises ConfigError, click.UsageError."""
    offer = find_plugin_command(RELAY_COMMAND)
    if offer is None:
        raise ConfigError(
            f"no plugin provides the command `{RELAY_COMMAND}`. Run: kairos plugins install --official discovery_relay"
        )
    command = offer.create()
    assert isinstance(command, click.Command)
    command.make_context(f"kairos {RELAY_COMMAND}", list(options))


def _absolute(path: Path, root: Path, option: str) -> Path:
    """Return a path as an absolute path for the service file. Raises ConfigError for a relative path in an OS image."""
    if root != HERE and not path.is_absolute():
        raise ConfigError(
            f"{option} {path}: the path must be absolute, because with --root it refers to a file inside the image."
        )
    return Path(os.path.abspath(path))


def _check_unwritten_files(files: Sequence[UnwrittenFile], *, is_new: bool) -> None:
    """Warn of the files, or raise ConfigError if a new machine would start Kubernetes without some of them."""
    if is_new and (needed := [each.message for each in files if each.is_for_kubernetes]):
        raise ConfigError("\n".join(needed))
    for each in files:
        _warn(each.message)


def _check_configuration(
    configs: Sequence[Path], root: Path, api: str, state: Path
) -> tuple[Sequence[Document], list[Finding]]:
    """Return the agent's files, and their conflicts with the system, of which this warns.

    Raises ConfigError if the files would make `kairos start` fail at every boot.
    """
    Listening(Path(), api or None)
    places = [root / path.relative_to("/") for path in configs]
    documents = read_documents(places, [root / path.relative_to("/") for path in DEFAULT_DIRECTORIES])
    if not documents and root != HERE:
        _warn("the image has no configuration yet. The agent will keep restarting until there is one.")
        return documents, []
    if not documents:
        raise ConfigError(
            f"there is no configuration in {PLACES}, so the agent would have nothing to run. Copy the cluster's file "
            f"to {lasting_directory()}/kairos.yaml, or name it with --config. For a new cluster, write that file on "
            "your laptop with: kairos init"
        )
    if _is_live(root) and has_run(state):  # the Kairos OS installs the service at each boot
        checked = check_plugins(documents, agent_config(documents, load_plugins(), state))
    else:
        checked = check_config(documents)
    problems = checked.problems
    if problems.errors or (problems.missing and root == HERE):  # an image may have other plugins
        raise ConfigError("\n".join((*problems.errors, *problems.missing)))
    config, plugins = as_the_agent(checked.config, load_plugins())
    for warning in (*checked.warnings, *problems.missing):
        if warning not in config.mistakes:  # they are among the obstacles
            _warn(warning)
    network_block(config)
    _check_unwritten_files(
        list(unwritten_files(documents, config, root)), is_new=not (_is_live(root) and has_run(state))
    )
    make_private(documents, config)
    finding = secrecy(public_documents(documents), config)
    if finding.verdict is Severity.WRONG:
        _warn(f"{finding.message}. To fix it: {finding.remedy}")
    services = examine_service(possible_previews(config, plugins), root)
    of_image = list(examine_image((Path(name) for name, _ in documents), root))
    for found in (*of_image, *services):
        _warn(f"{found.message}. To fix it: {found.remedy}")
    foreign = list(examine_foreign_kubernetes(config, plugins)) if root == HERE else []
    for found in foreign:
        _warn(f"{found.message}; {found.remedy}")
    return documents, [*of_image, *foreign]


def _report(outcome: Outcome, init: Init, *, is_running: bool) -> None:
    for path in outcome.written:
        click.echo(f"wrote {path}")
    if outcome.started:
        hint = "kairos status" if init.program == "agent" else init.log_command
        click.echo(f"{outcome.started} the {init.program} as a service of {init.name}. See: {hint}")
    elif outcome.owed:
        click.echo(
            f"The {init.program} is still running with its old options or configuration. "
            "To apply the change, run kairos install with these options and without --no-now"
        )
    elif outcome.written and is_running:
        click.echo(f"The {init.program} keeps running as a service of {init.name}")
    elif outcome.written:
        click.echo(f"The {init.program} starts at the next boot as a service of {init.name}")
    else:
        click.echo("nothing to change")


def _suggest_fixes(init: Init) -> None:
    click.echo(f"Next: fix the problems above, and run as root: {init.restart_command} && kairos doctor", err=True)


def _suggest_next_steps(documents: Sequence[Document]) -> None:
    """Print the rest of the way to kubectl. Standard output stays as it is for scripts."""
    needed = summarize_config(documents).nodes_to_start
    if 1 < needed < JOIN_ONLY:
        click.echo(f"A new cluster starts when at least {needed} machines run with this file.", err=True)
    click.echo(f"Next, on your laptop: kairos {GET_KUBECONFIG}", err=True)


def _warn(message: str) -> None:
    click.echo(f"Warning: {message}", err=True)

"""`kairos uninstall`: removes the agent or relay service, and with --purge also the state and Kubernetes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from pathlib import Path

import click

from kairos_app.api.agent_address import DEFAULT_ENDPOINTS
from kairos_app.cli.agent.engine import configuration, configured_engine
from kairos_app.cli.agent.purge_checks import Purge, confirm_purge
from kairos_app.cli.agent.start import DEFAULT_RUN
from kairos_app.cli.local_commands import check_selected_cluster
from kairos_app.cli.progress import confirm, yes_option
from kairos_app.install import trial_service
from kairos_app.install.definition import AgentService
from kairos_app.install.init_system import installed_init, running_init
from kairos_app.install.installer import Installation
from kairos_app.install.purge import Leftovers, remove_all
from kairos_core.agent.assembly import make_engine, make_networks, remove_jobs
from kairos_core.agent.plan_preview import preview_attachment
from kairos_core.agent.standalone import with_network
from kairos_core.agent.state_directory import DEFAULT_STATE
from kairos_core.config import Config
from kairos_core.errors import KairosError
from kairos_core.registry.registry import PluginRegistry
from kairos_sdk.engine.distributions import K3S
from kairos_sdk.engine.foreign import ADOPTED
from kairos_sdk.firewall.port_filter import remove_port_filter
from kairos_sdk.service.systemd import Unit

WHAT_IT_DOES = """\
This permanently removes from this machine:
- the agent's service, and the agent's identity, election state and ledger in {state};
- the backups and the pushed images that it holds for the cluster. `kairos leave` first copies them to other machines;
- the relay's service, if there is one{kubernetes}
It keeps your configuration, which holds the network token, the pods' local volumes, and the Kairos installation."""

REMOVES_KUBERNETES = """;
- Kubernetes, its containers and its data. If this is the cluster's only master, the cluster is lost."""

SPARES_KUBERNETES = """.
This machine has a Kubernetes that Kairos did not set up. It stays as it is, with its data."""

DELETES_ADOPTED = """\
Warning: this deletes the k3s cluster that was here before Kairos from this machine, with its data and keys.
To remove only Kairos, and keep that cluster, run instead: kairos deploy --hand-back HOST..."""

BREAKS_KUBERNETES = """\
{subject} fails at its next start, as after a reboot, until you install the agent again.
To delete Kubernetes and its data too, run instead: kairos uninstall --purge
To keep a plain k3s, first set p2p.vpn.create to false on all machines. Then run: kairos deploy --hand-back HOST..."""

HERE = Path("/")


@click.command()
@click.option("--purge", is_flag=True, help="Also delete the agent's state and Kubernetes, permanently.")
@click.option("--force", is_flag=True, help="With --purge: also erase a master that the cluster needs.")
@yes_option()
@click.option(
    "--state",
    type=click.Path(path_type=Path, file_okay=False),
    help="State directory to purge.  [default: that of the installed service, else /var/lib/kairos]",
)
@click.option(
    "--root",
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    default=HERE,
    help="Remove the service from the image in this directory; not with --purge.",
)
@click.option("--relay", is_flag=True, help="Remove only the relay's service.")
def uninstall(  # noqa: PLR0913 - one parameter for each option
    purge: bool, yes: bool, state: Path | None, root: Path, relay: bool, *, force: bool = False, **context: bool
) -> None:
    """Remove the agent's service from this machine.

    Kubernetes with its firewall rules, the identity and the ledger are kept, so a reinstalled agent is the same node.
    Until then, a Kubernetes that uses the VPN cannot start again, so the command asks first. --purge deletes them too,
    but never a Kubernetes that Kairos has neither set up nor adopted. Running the command again changes nothing.
    """
    check_selected_cluster(is_disruptive=root == HERE and not relay)
    if purge and root != HERE:
        raise click.UsageError("--purge cannot be used with --root: an image has no state and no Kubernetes yet.")
    if purge and relay:
        raise click.UsageError(
            "--purge cannot be used with --relay: --purge removes everything, and --relay removes only the relay "
            "service."
        )
    running = running_init() if root == HERE else None
    init = running or installed_init(root)
    installation = Installation(init, root, is_live=running is not None) if init else None
    relays = Installation(init.for_relay(), root, is_live=running is not None) if init else None
    if relay:
        click.echo("\n".join((relays and relays.uninstall(purge=False)) or ["nothing to remove"]))
        return
    agent = installation.installed() if installation else None
    agents_state = Path(agent.state if agent else "/var/lib/kairos").absolute()
    state = (state or agents_state).absolute()
    if purge:
        _announce_purge(agent, state, asks=not yes)
        config, plugins = configuration(agent.configs if agent else ())
        api = DEFAULT_ENDPOINTS[0]  # another endpoint could be the agent of another machine
        plan = Purge(api=api, state=state, agents_state=agents_state, config=config, plugins=plugins, force=force)
        confirm_purge(plan, yes=yes)
    elif agent and root == HERE and _warn_of_lost_vpn(agent):
        confirm("Remove the agent anyway?", yes=yes)
    done = trial_service.uninstall(is_agent=False) if running else []
    if purge:
        done += relays.uninstall(purge=True) if relays else []
        done += _purge(installation, agent, state, Path(init.log) if init and init.log else None)
    else:
        done += installation.uninstall(purge=False) if installation else []
    done += _remove_jobs(agent, state, is_purged=purge) if root == HERE else []
    click.echo("\n".join(done) if done else "nothing to remove")
    if done and not purge and root == HERE:
        _report_what_stays(agent, removes_command=bool(context.get("removes_command")))
    if relays and relays.is_installed():
        click.echo("The relay service was not removed. To remove it: kairos uninstall --relay")


def _announce_purge(agent: AgentService | None, state: Path, *, asks: bool) -> None:
    is_foreign = False
    with contextlib.suppress(KairosError):  # the purge reports an engine that cannot be loaded
        engine = configured_engine(agent.configs if agent else ())
        is_foreign = engine is not None and asyncio.run(engine.foreign_kubernetes()) is not None
    if asks:
        kubernetes = SPARES_KUBERNETES if is_foreign else REMOVES_KUBERNETES
        click.echo(WHAT_IT_DOES.format(state=state, kubernetes=kubernetes), err=True)
    if os.path.exists(ADOPTED) and not is_foreign:
        click.echo(DELETES_ADOPTED, err=True)


def _warn_of_lost_vpn(agent: AgentService) -> bool:
    """Print a warning, and return True, if this machine's Kubernetes may not start again without the agent."""
    config, plugins = configuration(agent.configs)
    if not _kubernetes_service(config, plugins) or (uses_vpn := _uses_vpn(config, plugins)) is False:
        return False
    subject = "Kubernetes uses Kairos' VPN, so it" if uses_vpn else "if Kubernetes uses Kairos' VPN, it"
    click.echo(f"Warning: {BREAKS_KUBERNETES.format(subject=subject)}", err=True)
    return True


def _report_what_stays(agent: AgentService | None, *, removes_command: bool) -> None:
    """Print what becomes of Kubernetes without the agent."""
    config, plugins = configuration(agent.configs if agent else ())
    service = _kubernetes_service(config, plugins)
    if not service:
        click.echo("Kubernetes, if there is one, and the agent's state were not removed.")
        return
    stop = _stop_without_kairos(service) if removes_command else "kairos engine stop"
    click.echo(f"Kubernetes and the agent's state were not removed. To stop Kubernetes: {stop}")
    unit = Unit(service)
    if not _uses_vpn(config, plugins) and os.path.exists(unit.drop_in):
        is_k3s = service in K3S.services
        installer = "k3s' installer" if is_k3s else "an installer"
        click.echo(f"Kairos' unit {unit.file} stays. So does {unit.drop_in}, which overrides what {installer} writes.")
        if is_k3s:
            click.echo("For a plain k3s, install the agent again, and run: kairos deploy --hand-back HOST...")


def _uses_vpn(config: Config | None, plugins: PluginRegistry) -> bool | None:
    """Return whether Kubernetes has its address in the VPN, or None if the configuration does not tell."""
    with contextlib.suppress(KairosError):
        if config is not None:
            return preview_attachment(with_network(config, plugins), plugins).carries_pods
    return None


def _kubernetes_service(config: Config | None, plugins: PluginRegistry) -> str:
    """Return the name of the service that the engine has installed, or ""."""
    try:
        engine = make_engine(config, plugins)
        service = asyncio.run(engine.service()) if engine else None
    except KairosError:
        return ""  # this must not stop the removal of a package
    return service.name if service else ""


def _stop_without_kairos(service: str) -> str:
    """Return the init system's command that stops and disables Kubernetes."""
    sudo = "sudo " if "SUDO_USER" in os.environ else ""
    if shutil.which("systemctl"):
        return f"{sudo}systemctl disable --now {service}"
    return f"{sudo}rc-service {service} stop; {sudo}rc-update delete {service} default"


def _remove_jobs(agent: AgentService | None, state: Path, *, is_purged: bool) -> list[str]:
    """Undo the changes of the jobs; return the steps done. Kubernetes' ports stay closed. Raises KairosError."""
    config, plugins = configuration(agent.configs if agent else ())
    has_kubernetes = not is_purged and bool(_kubernetes_service(config, plugins))
    done = [] if has_kubernetes else asyncio.run(remove_port_filter(state))
    return done + remove_jobs(config, plugins, state, has_kubernetes=has_kubernetes)


def _purge(installation: Installation | None, agent: AgentService | None, state: Path, log: Path | None) -> list[str]:
    """Remove the service, the state and Kubernetes from this machine; return the steps done. Raises KairosError."""
    config, plugins = configuration(agent.configs if agent else ())
    engine = make_engine(config, plugins)
    networks = make_networks(config, plugins)
    logs = (log,) if log else ()
    remains = Leftovers(
        installation,
        engine,
        state,
        DEFAULT_RUN,
        logs,
        networks,
        remove_jobs=lambda: remove_jobs(config, plugins, state, has_kubernetes=True),
    )
    done = asyncio.run(remove_all(remains))
    with contextlib.suppress(OSError):  # with a different --state, it contained only the engine's record
        DEFAULT_STATE.rmdir()
    return done

"""Gives a new version of Kairos the machine's choice of plugins, before that version becomes the current one.

Only the new tree changes, so going back to the previous version also brings back its plugins.

The choice is not in the settings, so one rename changes the version and its plugins together, and a rollback needs no
second step. `--with-plugin` is written into a copy of the archive, which needs no new kind of rollout.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Set
from pathlib import Path

from kairos_app.install.bundled_plugins import (
    OFFICIAL,
    OMITTED,
    OMITTED_PACKAGES,
    PACKAGES,
    WITH,
    WITHOUT,
    bundled_plugins,
    omitted_plugins,
    plugins_in,
    read_names,
)
from kairos_app.install.definition import DEFAULT_PLACES
from kairos_app.install.init_system import installed_init, running_init
from kairos_app.install.installer import Installation
from kairos_app.install.kept_plugins import keep_plugins
from kairos_app.install.versions import PACKAGED, Versions, home_of, running_tree, sync_file_system
from kairos_core.errors import ServiceError
from kairos_core.host.files import APPLIED_SETTINGS, write_whole
from kairos_core.registry.loader import plain
from kairos_core.registry.providers import FOR_COMMANDS, Kind

LIST_TIMEOUT = 120.0
"""Seconds in which the current version must list its plugins."""


def prepare_running_tree() -> None:
    """Call `inherit_plugins` if this process runs from a tree that is being installed. Raises ServiceError.

    The self-test does this, because it is the only part of a new version that the installed one runs before it
    switches. The installer has the lock on the versions.
    """
    tree = running_tree()
    if tree is None:
        return
    versions = Versions(home_of(tree).resolve(), Path("/usr/local"))
    if tree.is_relative_to(versions.home) and tree != versions.target("previous"):
        try:
            inherit_plugins(versions, tree)
        except OSError as error:
            raise ServiceError(f"cannot set up the plugins: {error}. Check the free space, and run as root.") from error


def inherit_plugins(versions: Versions, tree: Path) -> None:
    """Make a tree omit what the current version omits, and keep its third-party plugins. Safe to repeat.

    Raises ServiceError if the machine would lose a plugin, and OSError.
    """
    current = versions.target("current")
    offered = plugins_in(tree / PACKAGES, tree / OMITTED_PACKAGES)
    if tree == current or (tree / PACKAGED).exists() or not offered:
        return
    dropped = read_names(tree / WITHOUT)
    separate = plugins_in(*versions.home.glob("plugins/lib/*/site-packages")).keys()
    if names := " ".join(sorted(dropped & separate)):
        raise ServiceError(f"{names} was installed on this machine by hand. Run there: kairos plugins remove {names}")
    if current is None:
        omitted = read_names(tree / OMITTED)  # `kairos deploy` writes the cluster's choice there
    else:
        omitted = omitted_plugins(current)
        had = bundled_plugins(current).keys()
        missing = had - offered.keys() - separate - dropped
        _check_losses(current, missing & OFFICIAL, dropped & had)
        keep_plugins(missing - OFFICIAL, current, tree)
    omitted -= read_names(tree / WITH) | separate
    omitted |= dropped | (OFFICIAL - offered.keys() - separate)
    for name, info in offered.items():
        directory = tree / (OMITTED_PACKAGES if name in omitted else PACKAGES)
        if info.parent != directory:
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)  # the agent's umask is strict, and every user may run Kairos
            info.rename(directory / info.name)
    write_whole(tree / OMITTED, "".join(f"{name}\n" for name in sorted(omitted)).encode())
    (tree / OMITTED).chmod(0o644)
    sync_file_system(tree)


def package_warnings(versions: Versions, tree: Path) -> Iterator[str]:
    """Yield what changes if a .deb or .rpm replaces an archive. Only the package manager may change its files."""
    current = versions.target("current")
    if current is None or (current / PACKAGED).exists() or not (tree / PACKAGED).exists():
        return
    offered = bundled_plugins(tree).keys()
    if added := ", ".join(sorted(omitted_plugins(current) & offered)):
        yield f"Warning: the package adds the omitted plugins {added}. To turn them off, use p2p.plugins.disabled."
    if lost := ", ".join(sorted(bundled_plugins(current).keys() - offered)):
        yield f"Warning: the package lacks the plugins {lost}. To get them back, run: kairos plugins install SOURCE"


def _check_losses(current: Path, missing: Set[str], dropped: Set[str]) -> None:
    """Raise ServiceError if the machine uses a missing plugin, or if its engine is among the dropped ones."""
    if not missing and not dropped:
        return
    used = _providers_in_use(current)
    if lost := sorted(missing & {name for name, _ in used}):
        options = " ".join(f"--without-plugin {name}" for name in lost)
        raise ServiceError(
            f"the archive lacks plugins that this machine uses: {', '.join(lost)}. Use an archive that has them, or "
            f"drop them: kairos upgrade agent ARCHIVE {options}"
        )
    for name in dropped:
        if (name, Kind.ENGINE) in used:
            raise ServiceError(f"the plugin {name} runs this machine's Kubernetes. Upgrade without dropping it.")


def _providers_in_use(current: Path) -> set[tuple[str, str]]:
    """Return the distribution and the kind of each provider that the agent's settings select. Raises ServiceError."""
    options = [f"--config={path}" for path in _agent_settings()]
    command = [str(current / "bin/kairos"), "plugins", "list", "--json", *options]
    try:
        rows = json.loads(subprocess.run(command, capture_output=True, check=True, timeout=LIST_TIMEOUT).stdout)
    except subprocess.SubprocessError, ValueError:
        raise ServiceError(
            "the new version has fewer plugins, and the current one cannot tell which are in use. Use an archive with "
            f"all of them, or find the reason with: {' '.join(command)}"
        ) from None
    for_operators = (Kind.ACTIONS, *FOR_COMMANDS)
    return {
        (plain(row["distribution"]), row["kind"]) for row in rows if row["chosen"] and row["kind"] not in for_operators
    }


def _agent_settings() -> list[Path]:
    """Return the files and directories that the agent's service reads; none if there is no service."""
    init = running_init() or installed_init()
    agent = Installation(init, is_live=False).installed() if init else None
    if agent is None:
        return []
    paths = [*map(Path, agent.configs or DEFAULT_PLACES), Path(agent.state, APPLIED_SETTINGS)]
    return [path for path in paths if path.exists()]

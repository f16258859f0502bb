"""Finds the NSS certificate databases of this user's browsers on Linux: ordinary ones, snaps and Flatpaks.

Sources: Chromium's docs/linux/cert_management.md; FiloSottile/mkcert, issues 116, 409, 521 and 671.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

SNAP_PROGRAMS = Path("/snap/bin")
FLATPAKS = Path("/var/lib/flatpak/app")

_DATABASE = "cert9.db"

_BROWSER = re.compile(
    r"chromium|firefox|librewolf|waterfox|floorp|(?<![a-z])(chrome|brave|edge|opera|vivaldi|zen)(dev)?(?![a-z])",
    re.IGNORECASE,
)
"""The names of snaps and Flatpaks that are browsers. The databases of other applications stay unchanged."""

_CHROMIUM_PROGRAMS = (
    *("google-chrome", "google-chrome-stable", "chromium", "chromium-browser"),
    *("brave-browser", "microsoft-edge", "opera", "vivaldi"),
)
_FIREFOX_PROGRAMS = ("firefox", "firefox-esr")

_OLD_CHROMIUM = ".pki/nssdb"
"""Every version of Chromium uses this directory if it exists."""

_FIREFOX_IN_HOME = (".mozilla/firefox*", ".librewolf", ".waterfox", ".floorp", ".zen")
_FIREFOX_IN_CONFIG = ("mozilla/firefox*", "librewolf/librewolf", "floorp", "zen")


@dataclass(frozen=True, slots=True, kw_only=True)
class Browsers:
    """`databases` maps a directory to the browsers that read it. `unreached` names those that have no database yet."""

    databases: dict[Path, str]
    unreached: list[str]


def find_browsers() -> Browsers:
    """Return the databases of this user's browsers. One of them, for Chromium, may not exist yet."""
    home = Path.home()
    databases: dict[Path, str] = {}
    unreached = []
    for name, found in _sandboxed(home):
        databases |= dict.fromkeys(found, name)
        if not found:
            unreached.append(name)
    sandboxed = " ".join((*databases.values(), *unreached))

    firefox = _firefox(home, (home / ".config", *_from_environment("XDG_CONFIG_HOME")))
    databases |= dict.fromkeys(firefox, "Firefox")
    if not firefox and _is_installed(_FIREFOX_PROGRAMS, sandboxed):
        unreached.append("Firefox")

    chromium = _chromium(home, (home / ".local/share", *_from_environment("XDG_DATA_HOME")))
    if not chromium and (_is_installed(_CHROMIUM_PROGRAMS, sandboxed) or not (databases or unreached)):
        chromium = [home / _OLD_CHROMIUM]
    databases |= dict.fromkeys(chromium, "Chrome and Chromium, except snaps and Flatpaks")
    return Browsers(databases=databases, unreached=unreached)


def _sandboxed(home: Path) -> Iterator[tuple[str, list[Path]]]:
    """Yield each snap and Flatpak of a browser, with its databases. It has a home directory of its own."""
    installed = _browsers_in(SNAP_PROGRAMS)
    for name in sorted(_browsers_in(home / "snap") | {each for each in installed if "." not in each}):
        found = []
        for own in (home / "snap" / name / "current", home / "snap" / name / "common"):
            found += _chromium(own, [own / ".local/share"]) + _firefox(own, [own / ".config"])
        yield f"the snap {name}", found
    for name in sorted(_browsers_in(home / ".var/app", home / ".local/share/flatpak/app", FLATPAKS)):
        own = home / ".var/app" / name
        found = _chromium(own, [own / "data", own / ".local/share"]) + _firefox(own, [own / "config", own / ".config"])
        yield f"the Flatpak {name}", found


def _browsers_in(*directories: Path) -> set[str]:
    return {each.name for directory in directories for each in directory.glob("*") if _BROWSER.search(each.name)}


def _is_installed(programs: Iterable[str], sandboxed: str) -> bool:
    """Return True if one of these programs is on the PATH. On Ubuntu, some of them only start a snap."""
    return any(shutil.which(each) and f"snap {each.removesuffix('-browser')}" not in sandboxed for each in programs)


def _chromium(home: Path, data_directories: Iterable[Path]) -> list[Path]:
    return _with_database([home / _OLD_CHROMIUM, *(each / "pki/nssdb" for each in data_directories)])


def _firefox(home: Path, config_directories: Iterable[Path]) -> list[Path]:
    parents = [each for pattern in _FIREFOX_IN_HOME for each in home.glob(pattern)]
    for directory in config_directories:
        parents += [each for pattern in _FIREFOX_IN_CONFIG for each in directory.glob(pattern)]
    return _with_database(profile for parent in sorted(parents) for profile in _profiles(parent))


def _profiles(parent: Path) -> list[Path]:
    """Return the directories in `parent`, and those that its profiles.ini names, which may be anywhere."""
    try:
        listed = (parent / "profiles.ini").read_text(errors="replace")
    except OSError:
        listed = ""
    return [*sorted(parent.glob("*")), *(parent / each for each in re.findall(r"^Path=(.+)$", listed, re.MULTILINE))]


def _with_database(directories: Iterable[Path]) -> list[Path]:
    return [each for each in dict.fromkeys(directories) if os.path.isfile(each / _DATABASE)]


def _from_environment(variable: str) -> list[Path]:
    value = os.environ.get(variable, "")
    return [Path(value)] if os.path.isabs(value) else []

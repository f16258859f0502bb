"""Starts Chromium or Firefox with a profile of its own, which uses the local proxy and trusts the cluster's root.

Chromium's flag --ignore-certificate-errors-spki-list is not used: it accepts any chain that merely contains the key,
for any site. Sources: Chromium's policy CACertificatesWithConstraints, and Firefox' preferences network.proxy.*.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.serialization import Encoding

from kairos_apps.authority import parse
from kairos_apps.trust_stores import nss_store
from kairos_core import ControlError
from kairos_core.system import IS_LINUX, IS_WINDOWS, is_root
from kairos_core.system.files import make_private_directory, replace
from kairos_sdk.system.directories import state_directory
from kairos_sdk.system.processes import start_detached

START_TIME = 1.5
"""Seconds after which a browser that still runs counts as started."""

_LINUX = (
    *("google-chrome", "google-chrome-stable", "chromium", "chromium-browser", "brave-browser", "microsoft-edge"),
    *("firefox", "firefox-esr"),
)
_MACOS = ("Google Chrome", "Chromium", "Brave Browser", "Microsoft Edge")
_WINDOWS = (
    "Google/Chrome/Application/chrome.exe",
    "BraveSoftware/Brave-Browser/Application/brave.exe",
    "Microsoft/Edge/Application/msedge.exe",
)
_SNAPS = Path("/snap/bin")


@dataclass(frozen=True, slots=True, kw_only=True)
class Visit:
    """A page to show. `profile` names the application and its cluster. `root` is empty if HTTPS is not enabled."""

    url: str
    profile: str
    pac: str
    root: str


def find_browser() -> Path | None:
    """Return a browser that takes a proxy and a root for one profile. $BROWSER, if set, is the only candidate."""
    if is_root():  # it would run without its sandbox, or not at all
        return None
    if chosen := os.environ.get("BROWSER"):
        names = [chosen] if IS_LINUX and Path(chosen).name in _LINUX else []
    elif sys.platform == "linux" and not any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY"))):
        names = []
    else:
        names = _candidates()
    return next((Path(found) for name in names if (found := shutil.which(name))), None)


def _candidates() -> list[str]:
    if IS_LINUX:
        return list(_LINUX)
    if IS_WINDOWS:
        parents = filter(None, map(os.environ.get, ("PROGRAMFILES", "PROGRAMFILES(X86)", "LOCALAPPDATA")))
        return [str(Path(parent, name)) for parent in parents for name in _WINDOWS]
    return [f"/Applications/{name}.app/Contents/MacOS/{name}" for name in _MACOS]


def start_browser(program: Path, visit: Visit) -> None:
    """Show a page. The browser outlives this process. Raises ControlError."""
    profile = _profiles(program) / visit.profile
    prepare = _firefox_arguments if program.name.startswith("firefox") else _chromium_arguments
    try:
        make_private_directory(profile)
        process = start_detached([str(program), *prepare(profile, visit), visit.url])
    except OSError as error:
        raise ControlError(f"cannot start {program.name} with the profile {profile}: {error.strerror}") from None
    with suppress(subprocess.TimeoutExpired):
        if code := process.wait(START_TIME):
            raise ControlError(f"{program.name} has exited with the code {code}")


def _profiles(program: Path) -> Path:
    snap = program.name.removesuffix("-browser")
    if IS_LINUX and (_SNAPS / snap).exists():  # a snap cannot read hidden directories in the home directory
        return Path.home() / "snap" / snap / "common/kairos"
    return state_directory() / "browsers" / program.stem


def _pac_url(visit: Visit) -> str:
    """With the file in its URL, a browser never falls back to direct connections while the proxy is stopped."""
    return f"data:application/x-ns-proxy-autoconfig;base64,{b64encode(visit.pac.encode()).decode()}"


def _chromium_arguments(profile: Path, visit: Visit) -> list[str]:
    if visit.root:
        _trust_in_chromium(profile / "Default/Preferences", visit.root)
    quiet = ("--no-first-run", "--no-default-browser-check")
    return [f"--user-data-dir={profile}", f"--proxy-pac-url={_pac_url(visit)}", *quiet]


def _trust_in_chromium(file: Path, root: str) -> None:
    preferences: Any = None
    with suppress(FileNotFoundError, ValueError):
        preferences = json.loads(file.read_bytes())
    if not isinstance(preferences, dict):
        preferences = {}
    certificate = b64encode(parse(root).public_bytes(Encoding.DER)).decode()
    roots = [{"certificate": certificate, "constraints": {"permitted_dns_names": ["kairos"]}}]
    certificates = preferences.setdefault("certificates", {})
    if certificates.get("ca_certificates_with_constraints") != roots:
        certificates["ca_certificates_with_constraints"] = roots
        file.parent.mkdir(exist_ok=True)
        draft = file.with_name("Preferences.kairos")
        draft.write_text(json.dumps(preferences))
        replace(draft, file)


def _firefox_arguments(profile: Path, visit: Visit) -> list[str]:
    preferences = {
        "network.proxy.type": 2,  # a PAC file
        "network.proxy.autoconfig_url": _pac_url(visit),
        "browser.fixup.domainsuffixwhitelist.kairos": True,  # or the address bar searches for shop.kairos
        "browser.shell.checkDefaultBrowser": False,
        "browser.aboutwelcome.enabled": False,
    }
    lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in preferences.items())
    (profile / "user.js").write_text("".join(lines))
    if visit.root:
        file = profile / "kairos-ca.crt"
        file.write_text(visit.root)
        nss_store(profile, parse(visit.root).subject.rfc4514_string().removeprefix("CN="), file).change(is_trusted=True)
    return ["--profile", str(profile)]

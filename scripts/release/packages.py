"""Builds a .deb and an .rpm package from the release archive.

Both packages install only /opt/kairos/BUILD; `kairos self activate` creates the links.

Neither writes /usr/bin/kairos, which on an image of the Kairos project is the operating system's own program.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from kairos_deploy.builder.wheels import MACHINES

from kairos_app.install.tarball import MTIME
from kairos_app.install.versions import DEFAULT_HOME, PACKAGED
from kairos_core.version import __version__
from release.tools import run

SUMMARY = "Form a Kubernetes cluster from machines that share one token"
DESCRIPTION = "The agent, the command line and all plugins, with their own Python."

# A package manager has already verified the files, and may run in a chroot where the self-test cannot.
_ACTIVATE = "{tree}/bin/kairos self activate --no-test"
_DEACTIVATE = "{tree}/bin/kairos self deactivate"

_CONTROL = """\
Package: kairos
Version: {version}
Architecture: {architecture}
Maintainer: The Kairos authors
Installed-Size: {kilobytes}
Recommends: ca-certificates, nftables
Section: admin
Priority: optional
Description: {summary}
 {description}
"""

# Kairos is gone when this runs. findmnt is in util-linux, an essential package.
_PURGE = """\
if [ "$1" = purge ] && [ -d {home} ] && [ ! -e {home}/current ]; then
    if findmnt --list --output TARGET | grep -F "$(readlink -f {home})/plugins" >&2; then
        echo "{home}/plugins was kept because of these mounts. Unmount them, and delete it." >&2
    else
        rm -rf {home}/plugins
    fi
    rmdir {home} 2>/dev/null || true
fi"""

_DEB_SCRIPTS = {
    "postinst": f'case "$1" in configure | abort-upgrade | abort-remove) {_ACTIVATE} ;; esac',
    "prerm": f'if [ "$1" = remove ]; then {_DEACTIVATE}; fi',
    "postrm": _PURGE,
}

_SPEC = f"""\
%global __os_install_post %{{{{nil}}}}
%global _build_id_links none
%global _binary_payload w6.gzdio
Name: kairos
Version: {{version}}
Release: 1
Summary: {{summary}}
License: Apache-2.0
AutoReqProv: no
Recommends: ca-certificates, nftables

%description
{{description}}

%post
{_ACTIVATE}

%preun
if [ "$1" = 0 ]; then {_DEACTIVATE}; fi

%files
%defattr(-,root,root,-)
%dir {{home}}
{{tree}}
"""


def write_deb(archive: Path, architecture: str, directory: Path) -> Path:
    target = directory / f"kairos_{__version__}_{architecture}.deb"
    with tempfile.TemporaryDirectory() as work:
        root = Path(work, "root")
        pack_deb(root, unpack(archive, root), architecture, target)
    return target


def pack_deb(root: Path, tree: Path, architecture: str, target: Path, version: str = __version__) -> None:
    """Build a .deb from the directory `root`. `tree` is the path at which Kairos is installed."""
    kilobytes = run("du", "-sk", "--apparent-size", root).split()[0]
    words = _words(tree, version) | {"architecture": architecture, "kilobytes": kilobytes}
    (root / "DEBIAN").mkdir()
    (root / "DEBIAN/control").write_text(_CONTROL.format(**words))
    for name, script in _DEB_SCRIPTS.items():
        (root / "DEBIAN" / name).write_text(f"#!/bin/sh\nset -e\n{script.format(**words)}\n")
        (root / "DEBIAN" / name).chmod(0o755)
    environment = {**os.environ, "SOURCE_DATE_EPOCH": str(MTIME)}
    run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", root, target, env=environment)


def write_rpm(archive: Path, architecture: str, directory: Path) -> Path:
    target = directory / f"kairos-{__version__}-1.{MACHINES[architecture]}.rpm"
    with tempfile.TemporaryDirectory() as work:
        root = Path(work, "root")
        spec = Path(work, "kairos.spec")
        spec.write_text(_SPEC.format(**_words(unpack(archive, root), __version__)))
        macros = {"_topdir": work, "_dbpath": work, "_rpmdir": directory, "_rpmfilename": target.name}
        definitions = (f"--define={name} {value}" for name, value in {**macros, "_buildhost": "localhost"}.items())
        run("rpmbuild", "-bb", f"--target={MACHINES[architecture]}-linux", f"--buildroot={root}", *definitions, spec)
    return target


def unpack(archive: Path, root: Path) -> Path:
    """Unpack the release archive under `root`, as a package would. Return Kairos' installation path on a machine."""
    home = root / DEFAULT_HOME.relative_to("/")
    home.mkdir(parents=True)
    run("tar", "-xzf", archive, "-C", home)
    build = (home / "kairos/BUILD").read_text().strip()
    (home / "kairos" / PACKAGED).write_text("A package manager owns this directory.\n")
    (home / "kairos").rename(home / build)
    return DEFAULT_HOME / build


def _words(tree: Path, version: str) -> dict[str, object]:
    return {"tree": tree, "home": tree.parent, "version": version, "summary": SUMMARY, "description": DESCRIPTION}

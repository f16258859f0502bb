"""Installs third-party plugins: beside the self-contained archive, or into the environment of pip or uv."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from importlib.metadata import Distribution, distributions
from importlib.util import find_spec
from pathlib import Path

from kairos_app.install.bundled_plugins import KEPT_PACKAGES, PACKAGES
from kairos_app.install.plugin_changes import checked_change
from kairos_app.install.versions import home_of, running_tree
from kairos_core.errors import PluginError
from kairos_core.registry.builtin_names import OWN_PLUGINS
from kairos_core.registry.loader import plain
from kairos_core.registry.requirements import why_incompatible


class PluginDirectory:
    """The directory of third-party plugins, shared by all Kairos versions."""

    def __init__(self, tree: Path) -> None:
        self._tree = tree
        self._directory = home_of(tree) / "plugins"

    def install(self, sources: Sequence[str]) -> list[str]:
        """Install plugins and their libraries; return the plugins' names. Raises PluginError.

        If the result does not work, the change is undone. Upper bounds on `kairos-*` are ignored.
        """
        _refuse_bare_names(sources)
        bundled = _versions([self._tree / PACKAGES, self._tree / KEPT_PACKAGES])
        with tempfile.TemporaryDirectory() as work:
            self._pip("wheel", "--no-deps", "--wheel-dir", work, "--", *sources)
            wheels = sorted(map(str, Path(work).glob("*.whl")))
            found = list(distributions(path=wheels))
            names = [plain(each.name) for each in found]
            if included := sorted(bundled.keys() & names):
                raise PluginError(
                    f"the plugin {included[0]} is bundled with Kairos and is upgraded together with Kairos. Remove it "
                    "from the command."
                )
            libraries = _libraries(found, available={*bundled, *names, *self._installed()})
            install = ("install", f"--prefix={self._directory}")
            with checked_change(self._packages, self._directory.parent, names):
                if libraries:
                    # The archive's libraries come first on the module path, so a different version would not be used.
                    pins = Path(work, "constraints.txt")
                    pins.write_text("".join(f"{name}=={version}\n" for name, version in bundled.items()))
                    self._pip(*install, "--no-warn-conflicts", "--constraint", str(pins), "--", *libraries)
                self._pip(*install, "--no-deps", "--force-reinstall", "--no-warn-script-location", *wheels)
        return names

    def remove(self, names: Sequence[str]) -> None:
        """Uninstall Python packages from the plugin directory. Raises PluginError."""
        installed = self._installed()
        for name in names:
            if plain(name) not in installed:
                raise PluginError(
                    f"the plugin {name} is not in {self._directory}, which has: "
                    f"{', '.join(sorted(installed)) or 'nothing'}. To turn off a bundled plugin, list it in "
                    "p2p.plugins.disabled."
                )
        with checked_change(self._packages, self._directory.parent):
            self._pip("uninstall", "--yes", "--", *names)

    def _packages(self) -> Iterable[Distribution]:
        return distributions(path=list(map(str, self._directory.glob("lib/*/site-packages"))))

    def _installed(self) -> dict[str, str]:
        return _versions(self._directory.glob("lib/*/site-packages"))

    def _pip(self, *arguments: str) -> None:
        environment = {
            **os.environ,
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            "PIP_ROOT_USER_ACTION": "ignore",
        }
        if certificates := os.environ.get("SSL_CERT_FILE"):  # the launcher has found them
            environment.setdefault("PIP_CERT", certificates)
        command = [sys.executable, "-P", str(self._tree / "lib/pip.whl/pip"), "--quiet", *arguments]
        if subprocess.run(command, env=environment, umask=0o022, check=False).returncode:
            raise PluginError(f"pip {arguments[0]} failed. See its messages above.")


class PluginEnvironment:
    """The Python environment into which pip or uv has installed Kairos."""

    def install(self, sources: Sequence[str]) -> list[str]:
        """Install plugins as `PluginDirectory.install` does, and keep the core's version. Raises PluginError."""
        _refuse_bare_names(sources)
        installed = {plain(each.name): each for each in distributions()}
        with tempfile.TemporaryDirectory() as work:
            self._pip("install", "--no-deps", "--target", work, "--", *sources)
            found = list(distributions(path=[work]))
            names = [plain(each.name) for each in found]
            _refuse_core(names)
            libraries = _libraries(found, available={*installed, *names})
            core = installed[plain("kairos-core")]
            kept = {plain(core.name), *(_name(each) for each in core.requires or () if "extra" not in each)}
            kept &= installed.keys()

            def changing() -> Iterable[Distribution]:
                return (each for each in distributions() if plain(each.name) in names or plain(each.name) not in kept)

            with checked_change(changing, Path(sys.prefix), names):
                if libraries:
                    pins = Path(work, "constraints.txt")
                    pins.write_text("".join(f"{name}=={installed[name].version}\n" for name in kept))
                    self._pip("install", "--constraint", str(pins), "--", *libraries)
                self._pip("install", "--no-deps", "--force-reinstall", "--", *sources)
        return names

    def remove(self, names: Sequence[str]) -> None:
        """Uninstall Python packages. Raises PluginError."""
        _refuse_core(map(plain, names))
        installed = {plain(each.name) for each in distributions()}
        for name in names:
            if plain(name) not in installed:
                raise PluginError(f"the plugin {name} is not installed. To list the plugins, run: kairos plugins list")
        with checked_change(lambda: [each for name in names for each in distributions(name=name)], Path(sys.prefix)):
            self._pip("uninstall", *(["--yes"] if find_spec("pip") else []), "--", *names)

    def _pip(self, action: str, *arguments: str) -> None:
        if find_spec("pip"):
            command = [sys.executable, "-P", "-m", "pip", "--disable-pip-version-check", action]
        elif uv := os.environ.get("UV") or shutil.which("uv"):  # uv creates environments without pip
            command = [uv, "pip", action, "--python", sys.executable]
        else:
            raise PluginError(f"this Python has no pip, and uv is not on the PATH. Run: {sys.executable} -m ensurepip")
        if subprocess.run([*command, "--quiet", *arguments], umask=0o022, check=False).returncode:
            raise PluginError(f"pip {action} failed. See its messages above.")


def plugin_location() -> PluginDirectory | PluginEnvironment:
    """Return the place where this installation of Kairos keeps third-party plugins."""
    tree = running_tree()
    return PluginEnvironment() if tree is None else PluginDirectory(tree)


def _refuse_bare_names(sources: Iterable[str]) -> None:
    """Raise PluginError if pip would look for one of Kairos' own packages in an index."""
    own = {plain(f"kairos-{name}"): name for name in (*OWN_PLUGINS, "testing")}
    for source in sources:
        name = _name(source.strip())
        if re.search(r"[@/\\]", source.partition(";")[0]):  # a path or a URL
            continue
        _refuse_core([name])
        if name in own:
            raise PluginError(
                f"Kairos' own packages are on no package index, so {source} could be a stranger's code. "
                f"Run: kairos plugins install --official {own[name]}"
            )


def _refuse_core(names: Iterable[str]) -> None:
    if plain("kairos-core") in names:
        raise PluginError("kairos-core is Kairos itself, not a plugin. Remove it from the command.")


def _name(requirement: str) -> str:
    return plain(re.split(r"[^\w.-]", requirement)[0])


def _versions(directories: Iterable[Path]) -> dict[str, str]:
    return {plain(each.name): each.version for each in distributions(path=list(map(str, directories)))}


def _libraries(plugins: Iterable[Distribution], available: set[str]) -> list[str]:
    """Return the plugins' requirements other than Kairos and other plugins. Raises PluginError if one is not met."""
    libraries = []
    for plugin in plugins:
        if reason := why_incompatible(plugin):
            raise PluginError(
                f"cannot install {plugin.name} {plugin.version}: {reason}. Upgrade Kairos, or choose an older version "
                "of the plugin."
            )
        for requirement in plugin.requires or ():
            name = _name(requirement)
            if re.search(r";.*\bextra\b", requirement):
                continue
            if not name.startswith(plain("kairos-")):
                libraries.append(requirement)
            elif name not in available:
                raise PluginError(
                    f"the plugin {plugin.name} needs {name}, which is not installed. Install both together."
                )
    return libraries

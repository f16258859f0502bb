"""Installs third-party plugins: beside the self-contained archive, or into the environment of pip or uv."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from importlib.metadata import Distribution, distribution, distributions
from importlib.util import find_spec
from pathlib import Path

from kairos_app.install.added_plugins import find_plugins
from kairos_app.install.bundled_plugins import KEPT_PACKAGES, PACKAGES
from kairos_app.install.plugin_changes import checked_change
from kairos_app.install.versions import home_of, running_tree
from kairos_core.errors import PluginError
from kairos_core.registry.builtin_names import OWN_PLUGINS
from kairos_core.registry.loader import plain
from kairos_core.registry.requirements import applicable, is_met


class PluginEnvironment:
    """The Python environment into which pip or uv has installed Kairos."""

    def __init__(self) -> None:
        self._home = Path(sys.prefix)
        self._options: tuple[str, ...] = ()
        self._bundled = {"kairos-core"}

    def install(self, sources: Sequence[str]) -> list[str]:
        """Install plugins and their libraries; return the plugins' names. Raises PluginError.

        If the result does not work, the change is undone. Upper bounds on `kairos-*` are ignored.
        """
        _check_sources(sources)
        fixed = self._fixed_versions()
        with tempfile.TemporaryDirectory() as work:
            self._pip("install", "--no-deps", "--target", work, "--", *sources)
            found = list(distributions(path=[work]))
            names = [plain(each.name) for each in found]
            if included := self._bundled & set(names):
                raise PluginError(f"{min(included)} is bundled with Kairos, and upgraded with it. Leave it out.")
            # No index is asked for Kairos or another plugin. The check afterwards notices if one is missing or too old.
            requirements = (requirement for each in found for requirement in applicable(each.requires or ()))
            libraries = [str(each) for each in requirements if not each.name.startswith("kairos-")]

            def changing() -> Iterable[Distribution]:
                return (each for each in self._packages() if plain(each.name) not in fixed.keys() - names)

            with checked_change(changing, self._home, names):
                if libraries:
                    pins = Path(work, "constraints.txt")
                    pins.write_text("".join(f"{name}=={version}\n" for name, version in fixed.items()))
                    self._pip("install", *self._options, "--constraint", str(pins), "--", *libraries)
                self._pip("install", *self._options, "--no-deps", "--force-reinstall", "--", *sources)
                _check_extras(sources, found, _versions(self._packages()) | fixed)
        return names

    def remove(self, words: Sequence[str]) -> list[str]:
        """Uninstall packages, also by a plugin's short name; return their full names. Raises PluginError."""
        _refuse_core(map(plain, words))
        installed = _versions(self._packages()).keys()
        exact = set(map(plain, words)) & installed
        removed = exact | find_plugins(word for word in words if plain(word) not in exact)
        if missing := removed - installed:
            raise PluginError(
                f"the plugin {min(missing)} is not installed, or is bundled with Kairos. To turn off a bundled plugin, "
                "list it in p2p.plugins.disabled. To list the plugins, run: kairos plugins list"
            )
        with checked_change(lambda: [each for each in self._packages() if plain(each.name) in removed], self._home):
            self._pip("uninstall", *(["--yes"] if pip_command() else []), "--", *sorted(removed))
        return sorted(removed)

    def _packages(self) -> Iterable[Distribution]:
        return installed_packages()

    def _fixed_versions(self) -> dict[str, str]:
        """Return the packages that no plugin's requirements may change."""
        names = {"kairos-core", *(each.name for each in applicable(distribution("kairos-core").requires or ()))}
        return {name: version for name, version in _versions(installed_packages()).items() if name in names}

    def _pip(self, action: str, *arguments: str) -> None:
        if pip := pip_command():
            command = [*pip, action]
        elif uv := os.environ.get("UV") or shutil.which("uv"):  # uv creates environments without pip
            command = [uv, "pip", action, "--python", sys.executable]
        else:
            raise PluginError(f"this Python has no pip, and uv is not on the PATH. Run: {sys.executable} -m ensurepip")
        if subprocess.run([*command, "--quiet", *arguments], env=pip_variables(), umask=0o022, check=False).returncode:
            raise PluginError(f"pip {action} failed. See its messages above.")


class PluginDirectory(PluginEnvironment):
    """The directory of third-party plugins beside the archive, shared by all Kairos versions."""

    def __init__(self, tree: Path) -> None:
        self._tree = tree
        self._home = home_of(tree)
        self._options = (f"--prefix={self._home}/plugins", "--no-warn-conflicts", "--no-warn-script-location")
        self._bundled = set(self._fixed_versions())

    def _packages(self) -> Iterable[Distribution]:
        return installed_packages(self._home.glob("plugins/lib/*/site-packages"))

    def _fixed_versions(self) -> dict[str, str]:
        """The archive's libraries come first on the module path, so a different version would not be used."""
        return _versions(distributions(path=[str(self._tree / PACKAGES), str(self._tree / KEPT_PACKAGES)]))


def plugin_location() -> PluginEnvironment:
    """Return the place where this installation of Kairos keeps third-party plugins."""
    tree = running_tree()
    return PluginEnvironment() if tree is None else PluginDirectory(tree)


def pip_command() -> list[str]:
    """Return the command that runs this installation's pip, or nothing if it has none."""
    if tree := running_tree():
        return [sys.executable, "-P", str(tree / "lib/pip.whl/pip")]
    return [sys.executable, "-P", "-m", "pip"] if find_spec("pip") else []


def pip_variables() -> dict[str, str]:
    """Return the environment for pip, with the launcher's certificates and uv's index."""
    variables = {**os.environ, "PIP_DISABLE_PIP_VERSION_CHECK": "1", "PIP_ROOT_USER_ACTION": "ignore"}
    for ours, theirs in (("PIP_CERT", "SSL_CERT_FILE"), ("PIP_INDEX_URL", "UV_DEFAULT_INDEX")):
        if value := os.environ.get(theirs):
            variables.setdefault(ours, value)
    return variables


def _check_sources(sources: Iterable[str]) -> None:
    """Raise PluginError if pip would look for one of Kairos' own packages in an index."""
    own = {plain(f"kairos-{name}"): name for name in (*OWN_PLUGINS, "testing")}
    for source in sources:
        requirement = next(applicable([source.partition(";")[0]]), None)  # None for a path or a URL
        if requirement is None and "/" not in source and not os.path.exists(source.partition("[")[0]):
            raise PluginError(f"{source!r} is not a path, a URL or a valid requirement. Check its spelling.")
        if requirement and not requirement.url:
            _refuse_core([requirement.name])
            if requirement.name in own:
                raise PluginError(
                    f"Kairos' own packages are on no package index, so {source} could be untrusted code. "
                    f"Run: kairos plugins install --official {own[requirement.name]}"
                )


def extras_of(source: str) -> tuple[str, set[str]]:
    """Return the name in a source, or "" for a path, and the extras in its brackets."""
    if requirement := next(applicable([source.partition(";")[0]]), None):
        return plain(requirement.name), requirement.extras
    brackets = re.search(r"\[([^][/]+)\]$", source)
    return "", set(brackets[1].replace(",", " ").split()) if brackets else set()


def _check_extras(sources: Iterable[str], plugins: Sequence[Distribution], versions: Mapping[str, str]) -> None:
    """Raise PluginError if a library of a named extra is not among the installed `versions`."""
    for name, extras in map(extras_of, sources):
        lines = [line for each in plugins if name in ("", plain(each.name)) for line in each.requires or ()]
        always = list(applicable(lines))
        for extra in sorted(extras):
            for library in applicable(lines, {"extra": extra}):
                version = versions.get(plain(library.name))
                if library not in always and (version is None or not is_met(library, version)):
                    raise PluginError(
                        f"the extra {extra} needs {library.name}{library.specifier}, and Kairos installs only the "
                        "libraries that a plugin always requires. Remove the brackets, and add the extra's libraries "
                        "to the plugin's dependencies."
                    )


def _refuse_core(names: Iterable[str]) -> None:
    if plain("kairos-core") in names:
        raise PluginError("kairos-core is Kairos itself, not a plugin. Remove it from the command.")


def installed_packages(directories: Iterable[Path | str] = sys.path) -> list[Distribution]:
    """Return the packages in these directories, without the remains of an interrupted installation or removal."""
    found = distributions(path=list(map(str, directories)))
    return [each for each in found if each.read_text("METADATA") or each.read_text("PKG-INFO")]


def _versions(packages: Iterable[Distribution]) -> dict[str, str]:
    return {plain(each.name): each.version for each in packages}

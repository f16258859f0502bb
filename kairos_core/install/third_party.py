"""Installs third-party plugins beside the self-contained archive, with the archive's own copy of pip."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from importlib.metadata import Distribution, distributions
from pathlib import Path

from kairos_core.errors import PluginError
from kairos_core.install.versions import home_of, running_tree
from kairos_core.registry.loader import plain


class PluginDirectory:
    """The directory of third-party plugins, shared by all Kairos versions. pip installs there with `--user`."""

    def __init__(self, tree: Path) -> None:
        self._tree, self._directory = tree, home_of(tree) / "plugins"

    @classmethod
    def of_this_archive(cls, pip_command: str) -> PluginDirectory:
        """Return the plugin directory of this Kairos. If pip or uv installed Kairos, raise PluginError."""
        tree = running_tree()
        if tree is None:
            raise PluginError(
                "this Kairos was installed with pip or uv, so manage its plugins with the same tool: "
                f"{sys.executable} -m pip {pip_command} NAME"
            )
        return cls(tree)

    def install(self, sources: Sequence[str]) -> list[str]:
        """Install plugins and their libraries; return the plugins' names. Raises PluginError.

        Requirements on `kairos-*` are only checked by name: plugins for 0.1 declare `kairos-core<0.2`, but still work.
        """
        bundled = _versions([self._tree / "lib/python3/dist-packages"])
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
            if libraries:
                # The archive's libraries come first on the module path, so a different version would not be used.
                pins = Path(work, "constraints.txt")
                pins.write_text("".join(f"{name}=={version}\n" for name, version in bundled.items()))
                self._pip("install", "--user", "--no-warn-conflicts", "--constraint", str(pins), "--", *libraries)
            self._pip("install", "--user", "--no-deps", "--force-reinstall", "--no-warn-script-location", *wheels)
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
        self._pip("uninstall", "--yes", "--", *names)

    def _installed(self) -> dict[str, str]:
        return _versions(self._directory.glob("lib/*/site-packages"))

    def _pip(self, *arguments: str) -> None:
        environment = {
            **os.environ,
            "PYTHONUSERBASE": str(self._directory),
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            "PIP_ROOT_USER_ACTION": "ignore",
        }
        if certificates := os.environ.get("SSL_CERT_FILE"):  # Debian's pip knows only Debian's path
            environment.setdefault("PIP_CERT", certificates)
        command = [sys.executable, "-P", str(self._tree / "lib/pip.whl/pip"), "--quiet", *arguments]
        if subprocess.run(command, env=environment, umask=0o022, check=False).returncode:
            raise PluginError(f"pip {arguments[0]} failed. See its messages above.")


def _versions(directories: Iterable[Path]) -> dict[str, str]:
    return {plain(each.name): each.version for each in distributions(path=list(map(str, directories)))}


def _libraries(plugins: Iterable[Distribution], available: set[str]) -> list[str]:
    """Return the plugins' requirements other than Kairos and other plugins. Raises PluginError if one is missing."""
    libraries = []
    for plugin in plugins:
        for requirement in plugin.requires or ():
            name = plain(re.split(r"[^\w.-]", requirement)[0])
            if re.search(r";.*\bextra\b", requirement):
                continue
            if not name.startswith(plain("kairos-")):
                libraries.append(requirement)
            elif name not in available:
                raise PluginError(
                    f"the plugin {plugin.name} needs {name}, which is not installed. Install both together."
                )
    return libraries

"""Reads and saves the cluster's configuration file on the administrator's machine."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import yaml

from kairos_app.api.clusters import new_cluster_file
from kairos_app.cli.token import token_for_nodes
from kairos_app.doctor.config_summary import ConfigSummary, summarize_config
from kairos_app.doctor.local_files import with_local_files
from kairos_core import ConfigError
from kairos_core.host.files import read_text_file, write_whole
from kairos_core.yaml.verbatim import load_verbatim
from kairos_deploy.deployed_files import ANY_MACHINE, DeployedFiles, deployed_mark
from kairos_sdk.engine.release_choice import InstallSettings
from kairos_sdk.host.files import create_file, read_or_empty

RELEASE = re.compile(r"v\d+\.\d+\.\d+(-[0-9A-Za-z.-]+)?\+k3s[0-9A-Za-z.-]*")
"""Matches a k3s version, as opposed to the name of a release channel."""

START_ALONE = "# Start alone."
"""The comment above `minimum_nodes: 1`."""

_TOKEN = re.compile(r"""(?m)^( +)network_token: *["']?([A-Za-z0-9+/=]+)["']? *(?:#.*)?$""")


def default_path() -> Path:
    """Return the configuration file's default path, next to the operator key and not in the working directory."""
    return new_cluster_file()


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A valid configuration file. Its text contains the network token.

    `written` is the text as the user has it. In `text`, which the machines get, local files are included.
    """

    path: Path
    text: str = field(repr=False)
    summary: ConfigSummary
    written: str = field(repr=False)

    @classmethod
    def parse(cls, path: Path, text: str) -> ConfigFile:
        """Validate the text of a file. Raises ConfigError."""
        text = text if text.endswith("\n") else f"{text}\n"
        summary = summarize_config([(str(path), text)])
        if not summary.has_local_files:
            return cls(path, text, summary, text)
        complete = with_local_files(text, path)
        return cls(path, complete, summarize_config([(str(path), complete)]), text)

    @classmethod
    def read(cls, path: Path) -> ConfigFile | None:
        """Read a file, or return None if it does not exist. Raises ConfigError."""
        try:
            path.stat()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise ConfigError(f"cannot read {path}: {error.strerror}. Check its owner.") from None
        return cls.parse(path, re.sub(r"\r\n?", "\n", read_text_file(path)))

    @property
    def is_deployed(self) -> bool:
        """Whether `kairos deploy` has seen this file's cluster run."""
        return read_or_empty(self._deployed_mark).strip() == self.summary.network

    def mark_deployed(self) -> None:
        """Record beside the file that its cluster exists, unless the directory is read-only."""
        with suppress(OSError):
            self._deployed_mark.write_text(f"{self.summary.network}\n")

    @property
    def _deployed_mark(self) -> Path:
        return deployed_mark(self.path)

    def save(self, *, replace: bool = False) -> None:
        """Write the file atomically, readable only by its owner. Raises ConfigError."""
        target = self.path.resolve()
        try:
            target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            (write_whole if replace else create_file)(target, self.written.encode())
        except OSError as error:
            raise ConfigError(f"cannot write {self.path}: {error.strerror}. Name another file with --config.") from None
        if replace:
            DeployedFiles(self.path).record({ANY_MACHINE: self.text})
        else:
            DeployedFiles(self.path).record_creation(self.text)

    @property
    def install(self) -> InstallSettings:
        """The version and the mirrors in the engine's `install` section."""
        return InstallSettings.of(self.summary.settings.get(self.summary.engine))

    def install_setting(self, key: str) -> str:
        """Return a key of the engine's `install` section, such as `version`, or "" if it is unset."""
        install = getattr(self.summary.settings.get(self.summary.engine), "install", None)
        return str(getattr(install, key, None) or "")

    def for_nodes(self, nodes: int) -> ConfigFile:
        """Return a copy with which this many machines start a new cluster. Keeps comments. Raises ConfigError."""

        def rewrite(found: re.Match[str]) -> str:
            indent = found[1]
            line = found[0].replace(found[2], token_for_nodes(found[2], nodes))
            return f"{line}\n{indent}{START_ALONE}\n{indent}minimum_nodes: 1" if nodes == 1 else line

        text = re.sub(rf"(?m)^ +(?:minimum_nodes:.*|{re.escape(START_ALONE)}.*)\n", "", self.written)
        text = re.sub(r"(?<=quorum for --nodes )\d+", str(nodes), text)
        with suppress(ConfigError):
            changed = ConfigFile.parse(self.path, _TOKEN.sub(rewrite, text))
            if changed.summary.nodes == nodes and changed.summary.nodes_to_start <= nodes:
                return changed
        raise ConfigError(
            "cannot change the number of machines, because the file's token is not on a line of its own. Omit --nodes. "
            "Or let kairos deploy create a new file, and add --force to kairos restore."
        )

    def with_k3s_version(self, version: str) -> ConfigFile:
        """Return a copy that sets `k3s.install.version` and no release channel. Keeps comments. Raises ConfigError."""
        line = f"version: {version}"
        written = self.written
        edits = (
            re.sub(r"(?m)^( +)channel:.*$", rf"\g<1>{line}", written, count=1),
            re.sub(r"(?ms)^(k3s:.*?^ +install: *(?:#[^\n]*)?\n)( +)", rf"\g<1>\g<2>{line}\n\g<2>", written, count=1),
            re.sub(r"(?m)^(k3s: *(?:#.*)?\n)( +)", rf"\g<1>\g<2>install:\n\g<2>  {line}\n\g<2>", written, count=1),
            f"{written}\nk3s:\n  install:\n    {line}\n",
        )
        for text in edits:
            try:
                expected = load_verbatim(written)
                install = expected.setdefault("k3s", {}).setdefault("install", {})
                install.pop("channel", None)
                install["version"] = version
                if load_verbatim(text) == expected:
                    return ConfigFile.parse(self.path, text)
            except yaml.YAMLError, AttributeError, ConfigError:
                continue
        raise ConfigError(
            f"cannot add the k3s version to {self.path}. Set k3s.install.version to {version} in that file."
        )

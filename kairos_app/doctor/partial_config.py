"""Validates a cloud-config that is meant to be merged over a machine's own files, and lists what it sets."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kairos_app.doctor.effective_config import Setting, effective_settings
from kairos_app.doctor.local_files import with_content
from kairos_app.doctor.plugin_settings import PluginProblems, check_plugin_settings
from kairos_core.config import machine_files
from kairos_core.config.introspection import select
from kairos_core.config.key_paths import has_named_entries
from kairos_core.config.misplaced_keys import ignored_keys
from kairos_core.config.parse import rewritten
from kairos_core.config.warnings import ENGINE_BLOCKS
from kairos_core.crypto.token import format_token, new_token
from kairos_core.errors import ConfigError, KairosError
from kairos_core.host.files import read_documents
from kairos_core.host.redaction import REDACTION
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins
from kairos_core.settings import SecretStr
from kairos_core.yaml.composer import compose
from kairos_core.yaml.parsers import load_yaml_strings
from kairos_core.yaml.tree import Mark, YamlNode, leaves, merge, printable, show_key
from kairos_core.yaml.verbatim import dump_line

__all__ = ["check_partial_plugins"]


@dataclass(frozen=True, slots=True)
class SettingText:
    """A setting's value as one line of YAML, and a copy for display in which secrets are replaced by `***`."""

    yaml: str = field(repr=False)
    shown: str


def read_partial_config(
    file: Path, *, engine: str = "", allow_missing_plugins: bool = False
) -> tuple[dict[tuple[str, ...], SettingText], list[str]]:
    """Return the settings in a cloud-config file (old key names updated), and warnings. Raises ConfigError.

    `engine` names the Kubernetes engine of the machines that get the file. Another engine's block causes a warning.
    With `allow_missing_plugins`, so does the section of a plugin that is not installed here.

    Each entry of `p2p.files` is a setting of its own, with its path as a third key, and with the content of its source.
    """
    documents = _over_own_files(file, engine if engine in ENGINE_BLOCKS else "")
    plugins = load_plugins()
    sections = plugins.sections()
    config = parse_with_plugins(documents, plugins, allow_missing=allow_missing_plugins)
    settings, warnings = effective_settings(documents, sections, config=config)
    blocks = {each.path.partition(".")[0] for each in settings} | {name.partition(".")[0] for name in sections}
    found = {}
    foreign = set()
    root = rewritten(documents, sections).root
    if misplaced := ignored_keys(root, sections):  # each machine finds the other mistakes, with its own files
        raise ConfigError("\n".join(map(printable, misplaced.values())))
    for path, node in leaves(root):
        if node.mark.order == 0:
            continue
        if node.value in (None, {}):
            if has_named_entries(path[:-1], sections):
                found[path] = SettingText("{}", "{}")
        elif path == machine_files.KEY and config.p2p:
            found |= {(*path, each.path): file_text(with_content(each, file)) for each in config.p2p.files}
        elif path[0] in blocks:
            found[path] = SettingText(_as_yaml(node), _shown(".".join(path), settings))
        else:
            foreign.add(path[0])
    # In a machine's own files, other tools read these blocks. Here, nothing does.
    if names := ", ".join(map(show_key, sorted(foreign))):
        return found, [*warnings, f"Kairos does not read these blocks, so they are ignored: {names}"]
    return found, list(warnings)


def combined_list(earlier: Sequence[Any], later: Sequence[Any]) -> list[Any]:
    """Return the list that an agent reads if two of its files set it to these JSON values."""
    mark = Mark(0, "", 1)
    first, second = (YamlNode([YamlNode(each, mark, str(each)) for each in items], mark) for items in (earlier, later))
    combined: list[Any] = merge(first, second).plain()
    return combined


def read_values(texts: Mapping[str, SettingText], model: Any = Any) -> dict[str, Any]:
    """Return the values that an agent reads from these settings, by name. Raises ConfigError.

    If they are the keys of a `model`, its text settings keep their spelling: a password 012345 does not become 5349.
    """
    lines = "".join(f"{dump_line(name)}: {text.yaml}\n" for name, text in texts.items())
    values: dict[str, Any] = select(compose("the applied settings", lines).root, model)
    return values


def check_partial_plugins(file: Path, *, engine: str = "") -> PluginProblems:
    """Check the choice of plugins in such a file, for machines with this Kubernetes engine. Raises ConfigError."""
    is_installed = engine in load_plugins().offers(Kind.ENGINE)
    return check_plugin_settings(_over_own_files(file, engine if is_installed else ""))


def shown_settings(text: str, names: Iterable[str]) -> dict[str, str]:
    """Return some settings of a cloud-config for display. A secret is `***`, and so is what Kairos cannot read."""
    documents = [("the file", text)]
    plugins = load_plugins()
    settings: list[Setting] = []
    with suppress(KairosError):
        config = parse_with_plugins(documents, plugins, allow_missing=True)
        settings, _ = effective_settings(documents, plugins.sections(), config=config)
    return {name: _shown(name, settings) for name in names}


def _over_own_files(file: Path, engine: str) -> list[tuple[str, str]]:
    """Return a placeholder for a machine's own files, and then the file."""
    plugins = {"plugins": {"engine": engine}} if engine else {}
    own = {"p2p": {"network_token": format_token(new_token(secrets.choice)), **plugins}}
    return [("the machine's own files", json.dumps(own)), *read_documents([file])]


def file_of(setting: SettingText) -> machine_files.MachineFile:
    """Return the entry of `p2p.files` in a result of `file_text`."""
    entry = load_yaml_strings(setting.yaml)
    return machine_files.MachineFile(**entry | {"content": SecretStr(entry["content"])})


def file_text(file: machine_files.MachineFile) -> SettingText:
    """Return an entry of `p2p.files` as a setting of its own."""
    entry = {"path": file.path, "content": file.text, "permissions": f"{file.mode:04o}"}
    return SettingText(dump_line(entry), file.summary)


def _as_yaml(node: YamlNode) -> str:
    if isinstance(node.value, dict):
        return "{" + ", ".join(f"{dump_line(key)}: {_as_yaml(child)}" for key, child in node.value.items()) + "}"
    if isinstance(node.value, list):
        return "[" + ", ".join(map(_as_yaml, node.value)) + "]"
    if node.text and not isinstance(node.value, str):
        return node.text  # a text setting keeps the spelling of 007
    return dump_line(node.value)


def _shown(name: str, settings: list[Setting]) -> str:
    items = [each.value for each in settings if each.path.startswith(f"{name}[")]
    value = items or {each.path: each.value for each in settings}.get(name, REDACTION)
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)

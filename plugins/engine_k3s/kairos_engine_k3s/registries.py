"""Gives `k3s.registries` to k3s, in a file of Kairos' own. The user's registries.yaml is only read.

k3s reads one such file, and only when it starts. So ours also has the user's entries for all other registries.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml

from kairos_core import EngineError, SecretStr
from kairos_core.errors import ConfigError
from kairos_core.yaml.encoding import decode_text
from kairos_core.yaml.verbatim import as_go_reads, dump_yaml, load_verbatim
from kairos_engine_k3s.launch import HOME, Launch
from kairos_engine_k3s.registry_settings import Access, Registries
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

REGISTRIES = "/etc/rancher/k3s/registries.yaml"
GENERATED = f"{HOME.state}/registries.yaml"

_FLAG = "private-registry"
_HEADER = "# Written by Kairos from k3s.registries; changes are overwritten.\n"


def with_registries(launch: Launch, settings: Registries, disk: Disk) -> Launch:
    """Add the files for these registries, and the flag that names them. Blocks. Raises EngineError."""
    if not settings.mirrors and not settings.configs:
        return launch
    certificates: list[File] = []
    ours = {
        "mirrors": {name: _given(endpoint=list(each.endpoint), rewrite=dict(each.rewrite))
                    for name, each in settings.mirrors.items()},
        "configs": {name: _config(each, certificates) for name, each in settings.configs.items()},
    }  # fmt: skip
    own_file = disk.path(argument_value(launch.effective, _FLAG) or REGISTRIES)
    text = dump_yaml(_merged(_read(own_file), ours))
    arguments = [each for each in launch.arguments if not each.startswith(f"--{_FLAG}=")]
    return replace(
        launch,
        arguments=(*arguments, f"--{_FLAG}={GENERATED}"),
        registry_files=(*certificates, File(GENERATED, _HEADER + text)),
    )


def mirrors_of(launch: Launch, disk: Disk) -> dict[str, Any]:
    """Return the mirrors in the file that k3s reads, by registry. Blocks. Raises EngineError."""
    mirrors = _read(disk.path(argument_value(launch.effective, _FLAG) or REGISTRIES)).get("mirrors")
    return mirrors if isinstance(mirrors, dict) else {}


def problem_in(file: Path) -> str:
    """Return why k3s cannot read a registries.yaml, as the end of a sentence about it, or "". Blocks.

    k3s then never starts its node. Source: rancher/wharfie, pkg/registries/types.go.
    """
    try:
        document = as_go_reads(_read(file))
    except EngineError:
        return "is unreadable, or is not a YAML mapping"
    for section in ("mirrors", "configs"):
        entries = document.get(section) or {}
        if not isinstance(entries, dict) or not all(isinstance(each, dict | None) for each in entries.values()):
            return f"has a list or a text below `{section}`, where k3s expects a mapping for each registry"
        if not all(isinstance((each or {}).get("endpoint"), list | None) for each in entries.values()):
            return "has an `endpoint` that is not a list"
    return ""


def _config(access: Access, certificates: list[File]) -> dict[str, Any]:
    """Return a registry's entry in `configs`, and add the files that it names to `certificates`."""
    tls = _given(**vars(access.tls))
    for name in ("ca", "cert", "key"):
        if pem := tls.pop(name, ""):
            certificates.append(File(f"{HOME.state}/registry-{len(certificates)}-{name}.pem", pem))
            tls[f"{name}_file"] = certificates[-1].path
    return _given(auth=_given(**vars(access.auth)), tls=tls)


def _given(**values: Any) -> dict[str, Any]:
    """Return the values that are set, with secrets as text."""
    return {
        name: value.get_secret_value() if isinstance(value, SecretStr) else value
        for name, value in values.items()
        if value
    }


def _read(file: Path) -> dict[str, Any]:
    """Read the user's file. A password such as 007 keeps its spelling."""
    try:
        document = load_verbatim(decode_text(file.read_bytes()))
    except FileNotFoundError, PermissionError:  # `kairos plan` needs no root
        document = None
    except OSError, yaml.YAMLError, ConfigError:
        raise EngineError(f"{file} is unreadable or not valid YAML. Fix or remove it.") from None
    if not isinstance(document, dict | None):
        raise EngineError(f"{file} is not a YAML mapping. Fix or remove it.")
    return document or {}


def _merged(theirs: dict[str, Any], ours: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """Return the user's document with our entries, which replace those for the same registry."""
    merged = dict(theirs)
    for name, entries in ours.items():
        own = theirs.get(name)
        merged[name] = own | entries if isinstance(own, dict) else entries
    return merged

"""Gives `k3s.registries` to k3s, in a file of Kairos' own. The user's registries.yaml is only read.

k3s reads one such file, and only when it starts. So ours also has the user's entries for all other registries.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml
from yaml.representer import SafeRepresenter

from kairos_core import EngineError, SecretStr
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
    text = yaml.serialize(_merged(_read(own_file), ours))
    arguments = [each for each in launch.arguments if not each.startswith(f"--{_FLAG}=")]
    return replace(
        launch,
        arguments=(*arguments, f"--{_FLAG}={GENERATED}"),
        registry_files=(*certificates, File(GENERATED, _HEADER + text)),
    )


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


def _read(file: Path) -> yaml.MappingNode:
    """Parse the user's file into nodes, which keep the spelling of a password such as 007."""
    try:
        document = yaml.compose(file.read_text(), yaml.SafeLoader)
    except (FileNotFoundError, PermissionError):  # `kairos plan` needs no root
        document = None
    except (OSError, yaml.YAMLError, UnicodeDecodeError):
        raise EngineError(f"{file} is unreadable or not valid YAML. Fix or remove it.") from None
    if document is None or document.value == "":
        return yaml.MappingNode("tag:yaml.org,2002:map", [])
    if not isinstance(document, yaml.MappingNode):
        raise EngineError(f"{file} is not a YAML mapping. Fix or remove it.")
    return document


def _merged(theirs: yaml.MappingNode, ours: dict[str, Any]) -> yaml.MappingNode:
    """Return the user's document with our entries, which replace those for the same registry."""
    sections = {key.value: (key, section) for key, section in theirs.value if isinstance(key, yaml.ScalarNode)}
    # Go's parser and Python's differ on which unquoted words are numbers, so all text is quoted.
    for key, section in SafeRepresenter(default_style='"').represent_data(ours).value:
        _, own = sections.get(key.value, (key, None))
        names = [name.value for name, _ in section.value]
        if isinstance(own, yaml.MappingNode):
            section.value[:0] = [(name, entry) for name, entry in own.value if name.value not in names]
        sections[key.value] = (key, section)
    return yaml.MappingNode(theirs.tag, list(sections.values()))

"""Reads the files on the administrator's computer that the entries of `p2p.files` name as their `source`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import yaml

from kairos_core.config.machine_files import KEY, MAX_SIZE, MachineFile
from kairos_core.errors import ConfigError
from kairos_core.host.files import read_text_file
from kairos_core.settings import SecretStr
from kairos_core.yaml.verbatim import dump_yaml, load_verbatim


def with_content(file: MachineFile, config: Path) -> MachineFile:
    """Return an entry of this configuration file with the text of its source. Raises ConfigError."""
    if not file.source:
        return file
    return MachineFile(path=file.path, content=SecretStr(_read(file.source, config)), permissions=file.permissions)


def with_local_files(text: str, config: Path) -> str:
    """Return the text of a valid configuration file, with each source replaced by its content. Raises ConfigError.

    A text that has a source loses its comments.
    """
    try:
        document = load_verbatim(text)
    except yaml.YAMLError:
        raise ConfigError(f"{config} names local files, so it must be valid YAML. See: kairos validate") from None
    lists: list[Any] = [(document.get(KEY[0]) or {}).get(KEY[1]), document.get(".".join(KEY))]
    entries = [entry for each in lists for entry in each or () if entry.get("source")]
    for entry in entries:
        entry["content"] = _read(entry.pop("source"), config)
    return f"#cloud-config\n{dump_yaml(document, width=sys.maxsize)}"


def _read(source: str, config: Path) -> str:
    text = read_text_file(config.parent / Path(source).expanduser(), MAX_SIZE)
    if "\0" in text:
        raise ConfigError(f"the source {source!a} in {config} is not text. p2p.files carries only text files.")
    return text

"""Finds this machine's configuration, for commands that were given no file."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from kairos_core.errors import ServiceError
from kairos_core.host.files import DEFAULT_DIRECTORIES, read_documents, read_text_file
from kairos_core.system import IS_LINUX
from kairos_core.yaml.loader import read_document
from kairos_sdk.host.kairos_os import is_kairos_os

_HEADERS = frozenset(("#cloud-config", "#kairos-config", "#node-config"))
_HEADER_LINES = 10
_CONFIG_URL = re.compile(r"^config_url:", re.MULTILINE)


def agent_documents() -> list[tuple[str, str]]:
    """Return the files that the installed agent reads, or else those in the default places. Raises ConfigError."""
    return _service_documents() or _default_documents()


def edited_documents() -> list[tuple[str, str]]:
    """Return the files that the user edits. On the Kairos OS, the agent reads a merged copy. Raises ConfigError."""
    documents = _default_documents() if is_kairos_os() else []
    if any(_CONFIG_URL.search(text) for _, text in documents):  # only the copy has the settings from that URL
        return [*_service_documents(), *documents]
    return documents or agent_documents()


def header_errors(documents: Iterable[tuple[str, str]], blocks: Collection[str]) -> list[str]:
    """On the Kairos OS, return an error for each file that has one of these blocks, but that the OS skips.

    An agent that was installed without the OS' provider reads the files itself, and needs no header.
    """
    if not is_kairos_os():
        return []
    read_directly = {Path(name) for name, _ in _service_documents()}
    errors = []
    for name, text in documents:
        if _is_in_default_place(name) and not _has_header(text) and Path(name).absolute() not in read_directly:
            keys = read_document(name, text).root.children
            if any(key.partition(".")[0] in blocks for key in keys):
                errors.append(f"{name}: the Kairos OS ignores this file. Add the first line #cloud-config")
    return errors


def _is_in_default_place(name: str) -> bool:
    return any(map(Path(name).absolute().is_relative_to, DEFAULT_DIRECTORIES))


def _has_header(text: str) -> bool:
    return any(line.rstrip() in _HEADERS for line in text.splitlines()[:_HEADER_LINES])


def _service_documents() -> list[tuple[str, str]]:
    if IS_LINUX:
        from kairos_app.install.installer import installed_configs  # noqa: PLC0415 - only Linux has the service

        with suppress(ServiceError):
            return read_documents([Path(each) for each in installed_configs()], defaults=())
    return []


def _default_documents() -> list[tuple[str, str]]:
    documents = []
    for directory in DEFAULT_DIRECTORIES:
        found = read_documents(defaults=[directory])
        if is_kairos_os():
            found += _nested_documents(directory)
        documents += sorted(found, key=lambda document: Path(document[0]))
    return documents


def _nested_documents(directory: Path) -> Iterator[tuple[str, str]]:
    """Yield the files that the Kairos OS reads from subdirectories, such as /oem/95_userdata.

    Source: kairos-io/kairos, sdk/collector/collector.go.
    """
    for file in directory.glob("*/**/*"):
        if file.suffix in (".yaml", ".yml") and file.is_file():
            text = read_text_file(file)
            if _has_header(text):
                yield str(file), text

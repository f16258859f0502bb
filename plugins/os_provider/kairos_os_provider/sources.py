"""Finds the sources that kairos-agent has left out of the merged cloud-config.

It goes on without a URL that it cannot fetch, and without a file that it cannot parse. A comment at the top lists all
files, and the URLs that it has fetched. Source: kairos-io/kairos, sdk/collector/collector.go.
"""

from __future__ import annotations

import re
from pathlib import Path

import yaml

from kairos_core.yaml.parsers import yaml_events
from kairos_sdk.host.files import read_or_empty

_SOURCE = re.compile(r"^# - (.+)$", re.MULTILINE)
_CONFIG_URL = re.compile(r"""^config_url: +["']?([^\s"'#]+)""", re.MULTILINE)


def file_problem(config: str) -> str:
    """Return why kairos-agent could not parse one of the files, or ""."""
    for name, text in _files(config).items():
        try:
            if line := _line_of_repeated_key(text):
                return f"{name}, line {line}: kairos-agent cannot read a mapping that has a key twice"
        except yaml.YAMLError:
            return f"{name} is not valid YAML"
    return ""


def _line_of_repeated_key(text: str) -> int | None:
    """Go's parser drops the whole mapping with such a key, while PyYAML accepts it. Raises yaml.YAMLError."""
    open_collections: list[list[yaml.Event]] = [[]]
    for event in yaml_events(text):
        if isinstance(event, yaml.NodeEvent):
            open_collections[-1].append(event)
        if isinstance(event, yaml.CollectionStartEvent):
            open_collections.append([])
        elif isinstance(event, yaml.SequenceEndEvent):
            open_collections.pop()
        elif isinstance(event, yaml.MappingEndEvent):
            keys = open_collections.pop()[::2]
            if line := _line_of_repetition(keys):
                return line
    return None


def _line_of_repetition(keys: list[yaml.Event]) -> int | None:
    seen = set()
    for key in keys:
        if isinstance(key, yaml.ScalarEvent) and key.start_mark:
            if key.value in seen:
                return key.start_mark.line + 1
            seen.add(key.value)
    return None


def has_lost_url(config: str, previous: str) -> bool:
    """Return True if a `config_url` was not fetched, and the previous cloud-config had a URL that this one lacks."""
    fetched = _urls(config)
    if _urls(previous) <= fetched:
        return False
    wanted = (url for text in (config, *_files(config).values()) for url in _CONFIG_URL.findall(text))
    return not all(_is_fetched(url, fetched) for url in wanted)


def _is_fetched(url: str, fetched: set[str]) -> bool:
    start, is_template, _ = url.partition("{{")
    return any(each.startswith(start) for each in fetched) if is_template else url in fetched


def _files(config: str) -> dict[str, str]:
    return {name: read_or_empty(Path(name)) for name in _SOURCE.findall(config) if name.startswith("/")}


def _urls(config: str) -> set[str]:
    return {name for name in _SOURCE.findall(config) if "://" in name}

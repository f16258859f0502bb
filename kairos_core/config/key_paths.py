"""Finds the keys that the core and the plugins read at each path of a configuration."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, get_origin

from kairos_core.config.introspection import Model, entry_models, fields, models, types
from kairos_core.config.sections import CloudConfig
from kairos_core.yaml.tree import Path

type Sections = Mapping[str, Model]
"""The settings models of the plugins, by the dotted path of their section."""

MAX_DEPTH = 6
"""Levels of settings that are searched for a key. A plugin's model may contain itself."""


def blocks_of(sections: Sections) -> tuple[str, ...]:
    """Return the top-level configuration keys that the core or a plugin reads."""
    return tuple(dict.fromkeys((*fields(CloudConfig), *(section.partition(".")[0] for section in sections))))


def known_keys(path: Path, sections: Sections) -> tuple[str, ...]:
    """Return the keys that are read below a path. A single value has none, and neither has a map such as `env`."""
    keys = [key for model in models_at(path, sections) for key in fields(model)]
    prefix = ".".join(path) + "."
    keys += [section.removeprefix(prefix).partition(".")[0] for section in sections if section.startswith(prefix)]
    return tuple(dict.fromkeys(keys))


def known_paths(sections: Sections) -> Iterator[Path]:
    """Yield the path of each block and setting, the shorter ones first."""
    level: list[Path] = [(block,) for block in blocks_of(sections)]
    for _ in range(MAX_DEPTH):
        yield from level
        level = [(*path, key) for path in level for key in known_keys(path, sections)]


def models_at(path: Path, sections: Sections) -> tuple[Model, ...]:
    """Return the settings models, from the core and from plugins, that read the keys below a configuration path."""
    return tuple(model for annotation in _annotations_at(path, sections) for model in models(annotation))


def has_named_entries(path: Path, sections: Sections) -> bool:
    """Return True if the user chooses the keys below a path, and each has a block of settings."""
    return any(map(entry_models, _annotations_at(path, sections)))


def is_map(path: Path, sections: Sections) -> bool:
    """Return True if the user chooses the keys below a path, as in `env`."""
    parts = (part for annotation in _annotations_at(path, sections) for part in types(annotation))
    return any(get_origin(part) in (Mapping, dict) for part in parts)


def _annotations_at(path: Path, sections: Sections) -> list[Any]:
    found: list[Any] = [CloudConfig]
    for length, key in enumerate(path, 1):
        known = [fields(model) for annotation in found for model in models(annotation)]
        entries = [model for annotation in found for model in entry_models(annotation)]
        found = [*(each[key].annotation for each in known if key in each), *entries]
        section = sections.get(".".join(path[:length]))
        found += [section] if section is not None else []
    return found

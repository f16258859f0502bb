"""Reads a key with dots, such as `p2p.apps.private`, as the nested form, because the manual prints settings so."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from kairos_core.config.error_messages import Problem, dotted
from kairos_core.config.key_paths import MAX_DEPTH, Sections, blocks_of, has_named_entries, known_keys
from kairos_core.config.warnings import ENGINE_BLOCKS
from kairos_core.yaml.tree import Path, YamlNode, merge


def nest_dotted_keys(node: YamlNode, sections: Sections, path: Path = ()) -> tuple[YamlNode, list[Problem]]:
    """Return the tree of one file without dots in Kairos' keys, and each setting that it gives two values.

    Dots stay where the user chooses the keys, as in `mirrors: {docker.io: …}`, and in the blocks of other tools.
    """
    known = known_keys(path, sections) if path else _top_level(sections)
    if not node.children or len(path) >= MAX_DEPTH or not (known or has_named_entries(path, sections)):
        return node, []
    children: dict[str, YamlNode] = {}
    problems: list[Problem] = []
    for written, value in node.children.items():
        key, _, rest = written.partition(".")
        if rest and key in known:
            child = YamlNode({rest: value}, value.mark)
        else:
            key = written
            child = value
        child, found = nest_dotted_keys(child, sections, (*path, key))
        problems += found
        if key in children:
            problems += _contradictions(children[key], child, (*path, key))
            child = merge(children[key], child)
        children[key] = child
    return replace(node, value=children), problems


def _top_level(sections: Sections) -> tuple[str, ...]:
    return (*blocks_of(sections), *(block for blocks in ENGINE_BLOCKS.values() for block in blocks))


def _contradictions(first: YamlNode, second: YamlNode, path: Path) -> Iterator[Problem]:
    if isinstance(first.value, dict) and isinstance(second.value, dict):
        for key in first.value.keys() & second.value.keys():
            yield from _contradictions(first.value[key], second.value[key], (*path, key))
    elif first.value is not None and second.value is not None and first.plain() != second.plain():
        yield Problem(second.mark, dotted(path), f" has another value in line {first.mark.line}. Keep only one.")

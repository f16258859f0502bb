"""Moves alternative spellings and misplaced keys to where the settings models expect them, and collects warnings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from kairos_core.config.error_messages import Problem, dotted
from kairos_core.config.introspection import Model, fields
from kairos_core.yaml.characters import PLAIN_SPACES, plain_flags
from kairos_core.yaml.composer import READ_AS_ANCHOR, READ_AS_TAG
from kairos_core.yaml.loader import FIX_ADVICE
from kairos_core.yaml.tree import Path, YamlNode, leaves, with_node, without_node

ENABLE = (("p2p", "auto"), ("p2p", "auto", "ha"), ("kubevip",))
"""Blocks whose key is `enable`; `enabled` is accepted too."""

ENABLED = (("k3s",), ("k3s-agent",), ("k0s",), ("k0s-worker",))
"""Blocks whose key is `enabled`; `enable` is accepted too."""


class Migration:
    """A configuration tree (`root`) that is being migrated, with the warnings and errors found so far.

    `mistakes` name the settings that are not obeyed, for `Config.mistakes`.
    """

    def __init__(self, root: YamlNode) -> None:
        self.root = root
        self.warnings: list[str] = []
        self.mistakes: list[str] = []
        self.problems: list[Problem] = []

    def move(self, old: Path, new: Path) -> YamlNode | None:
        """Move a setting to a new path and return it. A mapping is merged into the target, which may already exist."""
        node = self.root.at(old)
        if node is None:
            return None
        self.root = without_node(self.root, old)
        if node.value is None:
            return None
        for path, leaf in leaves(node, new):
            self.put(path, leaf, (*old, *path[len(new) :]))
        return node

    def put(self, path: Path, node: YamlNode, old: Path) -> None:
        """Set a value at its new path, unless another value is there already."""
        there = self.root.at(path)
        if there is None or there.value in (None, ""):
            self.root = with_node(self.root, path, node)
        elif there.plain() != node.plain():
            what = f" contradicts {dotted(path)} ({there.mark}), which replaces it. Keep only {dotted(path)}."
            self.problems.append(Problem(node.mark, dotted(old), what))

    def warn_of_old(self, node: YamlNode, old: Path, new: str) -> None:
        """Warn that a key is deprecated, and name its replacement."""
        self.warnings.append(f"{node.mark}: {dotted(old)} is deprecated; use {new}.")


def unify_enable_keys(tree: Migration) -> None:
    """Rewrite `enable` and `enabled` to the spelling that each block uses, as newer upstream Kairos does."""
    for paths, known, other in ((ENABLE, "enable", "enabled"), (ENABLED, "enabled", "enable")):
        for path in paths:
            tree.move((*path, other), (*path, known))


def nest_unindented_keys(tree: Migration, blocks: Mapping[str, Sequence[str]], foreign: frozenset[str]) -> None:
    """Move keys that the user forgot to indent into the empty block above them. Known top-level keys are not moved.

    `blocks` maps each of our blocks to its keys. A top-level `network_token` always moves to `p2p`.
    """
    above = ""
    file = -1
    for key, node in tree.root.children.items():
        if key in blocks:
            above = key if node.value is None else ""
            file = node.mark.order
            continue
        below = blocks[above] if above and node.mark.order == file and key not in foreign else ()
        block = above if key in below else ""
        if key == "network_token":
            block = "p2p"
        if block:
            tree.move((key,), (block, key))
            where = f"{key} is not indented, and is read as {block}.{key}"
            tree.warnings.append(f"{node.mark}: {where}. Indent it by two spaces under {block}.")


def nest_misplaced_keys(tree: Migration, sections: Mapping[str, Model]) -> None:
    """Move misplaced keys one level down, to where a plugin's settings class expects them (`Settings.STRAYS`)."""
    for section, model in sections.items():
        path = tuple(section.split("."))
        block = tree.root.at(path)
        for target, names in getattr(model, "STRAYS", {}).items():
            for key, node in (block.children if block is not None else {}).items():
                if key.lower() in names and key not in fields(model):
                    tree.move((*path, key), (*path, target, key))
                    there = dotted((*path, target, key))
                    tree.warnings.append(f"{node.mark}: {dotted((*path, key))} is read as {there}. Move it there.")


def repair_arguments(tree: Migration, blocks: Sequence[str]) -> None:
    """In `args` lists, replace unusual Unicode spaces with plain spaces, and typographic dashes with hyphens."""
    for block in blocks:
        path = (block, "args")
        arguments = tree.root.at(path)
        if arguments is None or not isinstance(arguments.value, list):
            continue
        items = [_repaired(tree, item, dotted((*path, number))) for number, item in enumerate(arguments.value)]
        tree.root = with_node(tree.root, path, replace(arguments, value=items))


def _repaired(tree: Migration, item: YamlNode, name: str) -> YamlNode:
    if not isinstance(item.value, str) or item.value.isascii():
        return item
    spaced = item.value.translate(PLAIN_SPACES)
    if spaced != item.value:
        where = f"{item.mark}: {name} has no-break spaces or invisible characters"
        tree.warnings.append(f"{where}; they were replaced by plain spaces or removed. Retype the argument.")
    text = plain_flags(spaced)
    if text != spaced:
        where = f"{item.mark}: {name} has typographic dashes before a flag"
        tree.warnings.append(f"{where}; they are read as hyphens. Write -- instead.")
    return item if text == item.value else replace(item, value=text, text=text)


def report_changed_values(tree: Migration, blocks: Sequence[str]) -> None:
    """Report each value in the Kairos blocks that the YAML reader has not read as it is written.

    A repaired value causes a warning. One that has lost its first word, or is lost as a whole, is a mistake.
    """
    for block in blocks:
        node = tree.root.at((block,))
        if node is not None:
            _report_remarks(tree, node, (block,))


def _report_remarks(tree: Migration, node: YamlNode, path: tuple[str | int, ...]) -> None:
    if node.remark in (READ_AS_TAG, READ_AS_ANCHOR):
        tree.mistakes.append(f"{node.mark}: {dotted(path)}: {node.remark}. Put the value in single quotes.")
    elif node.remark:
        tree.warnings.append(f"{node.mark}: {dotted(path)}: {node.remark}. {FIX_ADVICE}")
    for key, child in node.children.items():
        _report_remarks(tree, child, (*path, key))
    for number, item in enumerate(node.value if isinstance(node.value, list) else ()):
        _report_remarks(tree, item, (*path, number))

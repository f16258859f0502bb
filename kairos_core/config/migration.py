"""Moves keys in a configuration tree, and collects the resulting warnings and errors."""

from __future__ import annotations

from kairos_core.config.error_messages import Problem, dotted
from kairos_core.yaml.tree import Path, YamlNode, leaves, with_node, without_node


class Migration:
    """A configuration tree (`root`) that is being migrated, with the warnings and errors found so far."""

    def __init__(self, root: YamlNode) -> None:
        self.root = root
        self.warnings: list[str] = []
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

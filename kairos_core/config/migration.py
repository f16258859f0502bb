"""The state of rewriting old settings: the tree, and the warnings about moved keys."""

from __future__ import annotations

from kairos_core.config.error_messages import Problem, dotted
from kairos_core.config.yaml.tree import Path, YamlNode, leaves, with_node, without_node


class Rewriting:
    """The tree (`root`) as far as it is rewritten, and the warnings and faults that were found on the way."""

    def __init__(self, root: YamlNode) -> None:
        self.root = root
        self.warnings: list[str] = []
        self.problems: list[Problem] = []

    def move(self, old: Path, new: Path) -> YamlNode | None:
        """Move a value to another path, key by key, since half of it may be there already; return the moved value."""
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
            what = f" contradicts {dotted(path)} ({there.mark}), its new spelling. Keep only {dotted(path)}."
            self.problems.append(Problem(node.mark, dotted(old), what))

    def warn_of_old(self, node: YamlNode, old: Path, new: str) -> None:
        """Warn that a key is an old one, and name the new key."""
        self.warnings.append(f"{node.mark}: {dotted(old)} is an old spelling; write {new}.")

"""Deletes directory trees of any depth, without following a link or entering a mount of somebody else."""

from kairos_core.system.trees import delete_tree, delete_trees, remove_if_empty

__all__ = ["delete_tree", "delete_trees", "remove_if_empty"]

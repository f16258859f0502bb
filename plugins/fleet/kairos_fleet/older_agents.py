"""Reads from the sentences of older agents what later versions send as fields. No I/O.

This is the only module of the plugin that may depend on the wording of our messages.
"""

NEEDS_RELEASE = "it needs another version of Kubernetes"
"""The start of a node's error if it lacks the release of a backup. The commands of 0.3.0 look for these words."""


def needs_release(message: str) -> bool:
    """Return True if a node's error says that it could restore a backup with the files of the backup's release."""
    return message.startswith(NEEDS_RELEASE)


def without_restore_advice(message: str) -> str:
    """Return a node's message without the advice that versions up to 0.7.0 give from the first second of a restore."""
    return message.removesuffix(". If this never ends, run again: kairos restore")


def is_waiting(message: str) -> bool:
    """Return True if a running rollout's message says that it waits for a master or a backup."""
    return message.startswith(("waiting for a", "waiting until", "taking"))


def is_failed_drain(message: str) -> bool:
    """Return True if a rollout has halted in a drain by a master up to 0.5.0, which cannot ignore budgets."""
    return message.endswith("See: kubectl get pdb -A")

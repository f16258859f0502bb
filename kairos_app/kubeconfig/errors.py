"""The reasons, for programs, why a kubeconfig was not fetched or merged."""

from __future__ import annotations

from kairos_core.errors import ConfigError

NOT_SHARED_YET = "no master has shared the kubeconfig with this node yet; try again in a few seconds"
"""An agent's answer just after it has reached the cluster. Commands wait when they get this text."""

NOT_TRUSTED = "the masters share the kubeconfig only with a bridge that has their operator key"


class UnusableFileError(ConfigError):
    """The file to merge into cannot be read, written or changed safely. Trying again will not help."""


class NameTakenError(ConfigError):
    """Another cluster has an entry with this name. A merge under another name would work."""


def error_code(error: BaseException) -> str:
    """Return the `code` that `kairos get-kubeconfig --merge --json` prints for an error."""
    if isinstance(error, NameTakenError):
        return "name_taken"
    return "unusable_file" if isinstance(error, UnusableFileError) else "not_merged"

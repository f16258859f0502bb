"""An optional ability of an engine: encrypts the Secrets of a cluster that was created without encryption."""

from __future__ import annotations

from abc import ABC, abstractmethod
from enum import StrEnum

__all__ = ["KeyState", "SecretsEncryption"]


class KeyState(StrEnum):
    """Whether a master has the key for Secrets."""

    OFF = "off"  # its settings ask for no encryption
    MISSING = "missing"  # it writes clear text until it creates the key, or restarts after another master has
    UNFINISHED = "unfinished"  # `create_key` was interrupted
    PRESENT = "present"


class SecretsEncryption(ABC):
    """The steps on one master. The plugin `fleet` takes them in turns. Methods raise EngineError.

    A master that gets encryption later must not make up a key when it starts, because each would have another one.
    """

    @abstractmethod
    def state(self) -> KeyState:
        """Return the state of the running master. This call reads files."""

    @abstractmethod
    async def create_key(self) -> None:
        """Create the key, and store it where the other masters find it when they start. Safe to repeat.

        After the state UNFINISHED, this master is restarted next, so that it surely writes with the key.
        """

    @abstractmethod
    def prepare_start(self) -> None:
        """Make a stopped master take the cluster's key at its next start. Blocks."""

    @property
    def has_history_to_erase(self) -> bool:
        """True if this master needs `erase_history`. An etcd with `Engine.etcd_credentials` is compacted instead."""
        return False

    def erase_history(self) -> None:  # noqa: B027 - optional
        """Delete the earlier versions of all Secrets from the datastore of a stopped master. Blocks."""

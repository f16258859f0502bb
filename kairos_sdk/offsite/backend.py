"""The interface between the child process of a store and the directory or bucket. Its methods block."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

CHUNK = 256 * 1024
"""Bytes that are read at once. Larger chunks make the speed limit coarser."""


class Source(Protocol):
    """The content of a file to write."""

    size: int

    def read(self, size: int, /) -> bytes:
        """Return the next bytes. Raises OperationError instead of returning the end of a file that is damaged."""

    def digest(self) -> str:
        """Return the SHA-256 of what has been read."""


class Backend(Protocol):
    """Files by name. A name has parts with slashes between them. All methods raise OperationError."""

    def put(self, name: str, source: Source) -> None:
        """Create or replace a file atomically."""

    def get(self, name: str, offset: int = 0) -> Iterator[bytes]:
        """Yield a file's content from `offset` on. Raises FileNotFoundError if only the file is missing."""

    def files(self, directory: str) -> Iterator[tuple[str, int]]:
        """Yield the name and size of each file at any depth below a directory, which is empty or ends with a slash."""

    def directories(self, directory: str) -> Iterator[str]:
        """Yield the last part of the name of each directory directly below a directory."""

    def delete(self, name: str) -> bool:
        """Delete a file, if it exists. Return True if it is only hidden, because the bucket keeps versions."""

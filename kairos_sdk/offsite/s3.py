"""Keeps the files of a store in an S3 bucket. Only the store's child process imports this. These functions block."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO, cast

from minio.error import MinioException
from urllib3.exceptions import HTTPError

from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.backend import CHUNK, Source
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3_client import PAUSES, Client
from kairos_sdk.offsite.s3_refusals import Refusal
from kairos_sdk.offsite.s3_transport import explain_connection, is_interruption

PART = 24 * 1024 * 1024
"""Bytes in one request. Two parts are in memory at once. A file of restic fits into one, which saves requests."""

MAX_PARTS = 1000
"""Parts of one file. AWS allows 10,000, but some services only this many."""


def part_size(size: int) -> int:
    """Return the size of the parts in which a file is uploaded."""
    return max(PART, math.ceil(size / MAX_PARTS))


class Bucket:
    """The backend for a bucket. An object appears only when its upload is complete, so each write is atomic."""

    def __init__(self, destination: Destination, pacer: Pacer) -> None:
        self._destination = destination
        self._pacer = pacer
        self._bucket = destination.bucket
        self._prefix = destination.prefix
        try:
            self.client = Client(destination, pacer)
        except ValueError:
            raise OperationError(f"the endpoint or the region of {destination} is not valid. Check both") from None

    def put(self, name: str, source: Source) -> None:
        key = self._prefix + name
        with self._errors("write to", "s3:PutObject"):
            if source.size > PART:
                # The first part of a name is the cluster's own directory.
                own = self._prefix + "".join(name.partition("/")[:2])
                self.client.abort_abandoned(self._bucket, own, key)
            self.client.put_object(
                bucket_name=self._bucket,
                object_name=key,
                data=cast("BinaryIO", source),
                length=source.size,
                part_size=part_size(source.size),
                num_parallel_uploads=1,
            )

    def get(self, name: str) -> Iterator[bytes]:
        offset = 0
        with self._errors("read from", "s3:GetObject"):
            for pause in (*PAUSES, None):
                response = self.client.get_object(
                    bucket_name=self._bucket, object_name=self._prefix + name, offset=offset
                )
                try:
                    if offset and response.status != 206:
                        raise OperationError(f"the download of {name} was interrupted. Try again")
                    for chunk in response.stream(CHUNK, decode_content=False):
                        offset += len(chunk)
                        yield chunk
                    return
                except HTTPError as error:
                    if pause is None or not is_interruption(error):
                        raise
                finally:
                    response.close()
                    response.release_conn()
                self._pacer.pause(pause)

    def files(self, directory: str) -> Iterator[tuple[str, int]]:
        return ((name, size) for name, size in self._list(directory, recursive=True) if not name.endswith("/"))

    def directories(self, directory: str) -> Iterator[str]:
        names = (name.removeprefix(directory) for name, _ in self._list(directory, recursive=False))
        return (name.removesuffix("/") for name in names if name.endswith("/"))

    def delete(self, name: str) -> None:
        with suppress(FileNotFoundError), self._errors("delete from", "s3:DeleteObject"):
            self.client.remove_object(bucket_name=self._bucket, object_name=self._prefix + name)

    def _list(self, directory: str, *, recursive: bool) -> Iterator[tuple[str, int]]:
        prefix = self._prefix + directory
        self.client.pages.clear()
        with self._errors("list", "s3:ListBucket"):
            for each in self.client.list_objects(bucket_name=self._bucket, prefix=prefix, recursive=recursive):
                if each.object_name and each.object_name.startswith(prefix):
                    yield each.object_name.removeprefix(self._prefix), each.size or 0

    @contextmanager
    def _errors(self, action: str, right: str) -> Iterator[None]:
        """Turn the client's errors into OperationError, and a missing object into FileNotFoundError."""
        failure = f"cannot {action} {self._destination}"
        try:
            yield
        except Refusal as refusal:
            if refusal.code == "NoSuchKey" and right in ("s3:GetObject", "s3:DeleteObject"):
                raise FileNotFoundError from None
            raise OperationError(f"{failure}: {refusal.explain(self._destination, right)}") from None
        except HTTPError as error:
            raise OperationError(f"{failure}: {explain_connection(error, self._destination.endpoint)}") from None
        except (MinioException, ValueError, SyntaxError, AttributeError, OverflowError):
            # The library raises these for an invalid name of a bucket, and for a response that is not S3's XML.
            raise OperationError(
                f"{failure}: the endpoint does not answer as an S3 service does. "
                "Check its address and port, and the bucket's name"
            ) from None

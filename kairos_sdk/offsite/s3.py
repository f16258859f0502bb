"""Keeps the files of a store in an S3 bucket. Only the store's child process imports this. These functions block."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.parse import unquote_plus
from xml.etree import ElementTree

from urllib3.exceptions import HTTPError

from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.offsite.backend import CHUNK, Source
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3_client import PAUSES, Client, Request
from kairos_sdk.offsite.s3_refusals import Refusal
from kairos_sdk.offsite.s3_transport import explain_connection, is_interruption, is_unreachable

PART = 24 * 1024 * 1024
"""Bytes in one request. One part is in memory at a time. A file of restic fits into one, which saves requests."""

MAX_PARTS = 1000
"""Parts of one file. AWS allows 10,000, but some services only this many."""


_BYTES = {"Content-Type": "application/octet-stream"}
_XML = {"Content-Type": "application/xml"}
_NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"


def part_size(size: int) -> int:
    """Return the size of the parts in which a file is uploaded."""
    return max(PART, math.ceil(size / MAX_PARTS))


class Bucket:
    """The backend for a bucket. An object appears only when its upload is complete, so each write is atomic."""

    def __init__(self, destination: Destination, pacer: Pacer) -> None:
        self._destination = destination
        self._pacer = pacer
        self._prefix = destination.prefix
        self.client = Client(destination, pacer)

    def put(self, name: str, source: Source) -> None:
        key = self._prefix + name
        with self._errors("write to", "s3:PutObject"):
            if source.size <= PART:
                body = source.read(source.size)
                self.client.send(Request("PUT", key, body=body, headers=_BYTES, sha256=source.digest()))
                return
            # The first part of a name is the cluster's own directory.
            upload_id = self.client.abort_abandoned(self._prefix + "".join(name.partition("/")[:2]), key)
            stored = self._stored_parts(key, upload_id) if upload_id else {}
            if not stored:
                if upload_id:
                    self.client.abort(key, upload_id)
                started = self.client.document(Request("POST", key, {"uploads": ""}, headers=_BYTES))
                upload_id = _text(started, "UploadId")
            try:
                self._put_parts(key, upload_id, source, stored)
            except HTTPError:
                raise  # the parts stay for the next attempt
            except Exception:
                self.client.abort(key, upload_id)
                raise

    def _stored_parts(self, key: str, upload_id: str) -> dict[int, str]:
        """Return the ETag of each part of an interrupted upload by its number, if the access key may list them."""
        with suppress(Refusal, ValueError):
            page = self.client.document(Request("GET", key, {"uploadId": upload_id}))  # a page has MAX_PARTS
            return {int(_text(each, "PartNumber")): _text(each, "ETag") for each in page.iterfind("Part")}
        return {}

    def _put_part(self, request: Request, stored_tag: str | None) -> str | None:
        """Upload a part unless the service has the same bytes, and return its ETag."""
        # With some kinds of server-side encryption, an ETag is not the MD5. The part is then sent again.
        if stored_tag and stored_tag.strip('"') == hashlib.md5(request.body, usedforsecurity=False).hexdigest():
            self._pacer.advanced(len(request.body))
            return stored_tag
        return self.client.send(request).headers.get("ETag")

    def _put_parts(self, key: str, upload_id: str, source: Source, stored: dict[int, str]) -> None:
        size = part_size(source.size)
        parts = ElementTree.Element("CompleteMultipartUpload", xmlns=_NAMESPACE)
        for number in range(1, math.ceil(source.size / size) + 1):
            query = {"uploadId": upload_id, "partNumber": str(number)}
            tag = self._put_part(Request("PUT", key, query, source.read(size)), stored.get(number))
            part = ElementTree.SubElement(parts, "Part")
            ElementTree.SubElement(part, "PartNumber").text = str(number)
            ElementTree.SubElement(part, "ETag").text = tag
        self.client.document(Request("POST", key, {"uploadId": upload_id}, ElementTree.tostring(parts), _XML))

    def get(self, name: str, offset: int = 0) -> Iterator[bytes]:
        pauses = list(PAUSES)
        with self._errors("read from", "s3:GetObject"):
            while True:
                start = offset
                headers = {"Range": f"bytes={offset}-"} if offset else {}
                response = self.client.send(Request("GET", self._prefix + name, headers=headers))
                try:
                    if offset and response.status != 206:
                        raise OperationError(f"the download of {name} was interrupted. Try again")
                    for chunk in response.stream(CHUNK, decode_content=False):
                        offset += len(chunk)
                        yield chunk
                    return
                except HTTPError:
                    self._pacer.is_waiting = True
                    if offset - start >= CHUNK:  # on a poor link, a large file may break many times
                        pauses = list(PAUSES)
                    if not pauses:
                        raise
                finally:
                    response.close()
                    response.release_conn()
                self._pacer.pause(pauses.pop(0))

    def files(self, directory: str) -> Iterator[tuple[str, int]]:
        return ((name, size) for name, size in self._list(directory, recursive=True) if not name.endswith("/"))

    def directories(self, directory: str) -> Iterator[str]:
        names = (name.removeprefix(directory) for name, _ in self._list(directory, recursive=False))
        return (name.removesuffix("/") for name in names if name.endswith("/"))

    def delete(self, name: str) -> bool:
        with suppress(FileNotFoundError), self._errors("delete from", "s3:DeleteObject"):
            response = self.client.send(Request("DELETE", self._prefix + name))
            return response.headers.get("x-amz-delete-marker", "").lower() == "true"
        return False

    def _list(self, directory: str, *, recursive: bool) -> Iterator[tuple[str, int]]:
        prefix = self._prefix + directory
        query = {"list-type": "2", "prefix": prefix, "encoding-type": "url"}
        if not recursive:
            query["delimiter"] = "/"
        tokens = set()
        with self._errors("list", "s3:ListBucket"):
            while True:
                page = self.client.document(Request("GET", query=query))
                for key, size in _listed(page):
                    if key.startswith(prefix):
                        yield key.removeprefix(self._prefix), size
                if page.findtext("IsTruncated", "").lower() != "true":
                    return
                token = page.findtext("NextContinuationToken") or page.findtext("NextMarker")
                if not token or token in tokens:
                    raise OperationError(
                        "the S3 service repeats a page of its listing. Update it, or tell its provider"
                    )
                tokens.add(token)
                query["continuation-token"] = token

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
            endpoint = self._destination.endpoint
            reason = explain_connection(error, endpoint)
            if is_unreachable(error) and self.client.has_answered:
                reason = f"{endpoint} cannot be reached any more. Check the network, and that the service is running"
            if is_unreachable(error) or is_interruption(error):
                raise OutageError(f"{failure}: {reason}") from None
            raise OperationError(f"{failure}: {reason}") from None
        except ValueError, OverflowError:
            raise OperationError(
                f"{failure}: the endpoint does not answer as an S3 service does. "
                "Check its address and port, and the bucket's name"
            ) from None


def _listed(page: ElementTree.Element) -> list[tuple[str, int]]:
    """Return the keys and the common prefixes in a page of a listing, with their sizes. Raises ValueError."""
    if page.find("Name") is None:
        raise ValueError("the response is not a listing")
    rows = [(_text(each, "Key"), int(each.findtext("Size") or 0)) for each in page.iterfind("Contents")]
    rows += [(each.text or "", 0) for each in page.iterfind("CommonPrefixes/Prefix")]
    if page.findtext("EncodingType") == "url":  # some services ignore that option
        return [(unquote_plus(key), size) for key, size in rows]
    return rows


def _text(parent: ElementTree.Element, name: str) -> str:
    if not (text := parent.findtext(name)):
        raise ValueError(f"the response lacks {name}")
    return text

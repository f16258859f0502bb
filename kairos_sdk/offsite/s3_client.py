"""Signs and repeats the requests for one bucket, and learns the region and the time from the service."""

from __future__ import annotations

import hashlib
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any
from xml.etree import ElementTree

from minio.credentials.credentials import Credentials
from minio.signer import sign_v4_s3
from urllib3 import BaseHTTPResponse, HTTPHeaderDict
from urllib3.exceptions import HTTPError

from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3_refusals import Refusal
from kairos_sdk.offsite.s3_transport import Transport, is_interruption, is_unreachable
from kairos_sdk.offsite.s3_urls import region_of, url_of
from kairos_sdk.transfers.retry import StallTimer

PAUSES = (0.5, 1.0, 2.0, 4.0, 8.0)
"""Seconds before each repeat of a request. More would keep a user waiting; an agent tries again later anyway."""

MAX_PAUSE = 60.0
"""Seconds of a service's `Retry-After` that are followed, at most."""

MAX_SKEW = 120.0
"""Seconds of difference from which a refusal is put down to the clock. AWS allows 15 minutes, other services less."""

LARGE_BODY = 1 << 20
"""Bytes from which an upload waits for a lost connection."""

ABANDONED = 86400.0
"""Seconds after which an incomplete upload of another file counts as abandoned."""


@dataclass(frozen=True, slots=True)
class Request:
    """A request for an object, or without `key` for the bucket."""

    method: str
    key: str = ""
    query: Mapping[str, str] = field(default_factory=dict)
    body: bytes = field(default=b"", repr=False)
    headers: Mapping[str, str] = field(default_factory=dict)
    sha256: str = ""
    """The hash of the body, if the caller has it already."""

    @property
    def is_large_transfer(self) -> bool:
        """True if it sends a large file or a part of one, or continues a download."""
        return len(self.body) >= LARGE_BODY or "partNumber" in self.query or "Range" in self.headers


class Client:
    """A client for one bucket. It uses only the given endpoint and key, never those of the environment or of AWS."""

    def __init__(self, destination: Destination, pacer: Pacer) -> None:
        self.clock_offset = 0.0
        """Seconds from this machine's clock to the network's time."""
        self._destination = replace(destination, region=region_of(destination))
        self._transport = Transport(destination, pacer)
        self._pacer = pacer
        self._skew = 0.0
        self._has_tls = destination.endpoint.startswith("https:")
        self._sends_md5 = self._has_tls

    @property
    def has_answered(self) -> bool:
        """True once the service has answered, which shows that the endpoint is right."""
        return self._transport.has_answered

    def close(self) -> None:
        """Close the connections."""
        self._transport.clear()

    def send(self, request: Request) -> BaseHTTPResponse:
        """Return the response. That of a download is still unread. Raises Refusal, and the errors of urllib3."""
        pauses = list(PAUSES)
        corrections = 3  # the clock, the region and the checksum
        while True:
            try:
                return self._send_when_connected(request)
            except Refusal as refusal:
                if corrections and self._correct(refusal):
                    corrections -= 1
                elif pauses and refusal.is_transient:
                    self._pacer.pause(max(pauses.pop(0), min(refusal.retry_after, MAX_PAUSE)))
                else:
                    raise
            except HTTPError as error:
                # An endpoint that has never answered is probably mistyped, and its user should not wait.
                if not (pauses and (self.has_answered or is_interruption(error))):
                    raise
                if self._waits_after(request, error):  # it has waited long enough
                    raise
                self._pacer.pause(pauses.pop(0))

    def document(self, request: Request) -> ElementTree.Element:
        """Return the XML of the response, without namespaces. Also raises ValueError."""
        # A slow service first sends spaces, to keep the connection open.
        text = (self.send(request).data or b"").decode().strip()
        if "<!DOCTYPE" in text or "\0" in text:
            raise ValueError("the response could define entities")
        try:
            root = ElementTree.fromstring(text)  # noqa: S314 - it has no entities to expand
        except ElementTree.ParseError:
            raise ValueError("the response is not XML") from None
        for element in root.iter():
            element.tag = element.tag.rpartition("}")[2]
        return root

    def abort(self, key: str, upload_id: str) -> None:
        """Free the parts of an upload, if the access key may. They are invisible, but count for the bill."""
        with suppress(Refusal, HTTPError):
            self.send(Request("DELETE", key, {"uploadId": upload_id}))

    def abort_abandoned(self, prefix: str, key: str) -> str:
        """Abort the old incomplete uploads below a prefix. Keep the last one of `key`, and return its ID, or ""."""
        own = []
        with suppress(Refusal, ValueError):
            for upload in self.document(Request("GET", query={"uploads": "", "prefix": prefix})).iterfind("Upload"):
                name = upload.findtext("Key", "")
                upload_id = upload.findtext("UploadId")
                started = upload.findtext("Initiated")
                is_old = started and self._now() - datetime.fromisoformat(started).timestamp() > ABANDONED
                if upload_id and name == key:
                    own.append(upload_id)
                elif upload_id and is_old and name.startswith(prefix):
                    self.abort(name, upload_id)
        for upload_id in own[:-1]:
            self.abort(key, upload_id)
        return own[-1] if own else ""

    def _send_when_connected(self, request: Request) -> BaseHTTPResponse:
        position = self._pacer.done
        outage = StallTimer()
        while True:
            try:
                return self._send_once(request)
            except (Refusal, HTTPError) as error:
                self._pacer.done = position
                self._pacer.is_waiting = isinstance(error, HTTPError)
                if outage.is_over or not self._waits_after(request, error):
                    raise
            self._pacer.pause(outage.pause)

    def _waits_after(self, request: Request, error: Exception) -> bool:
        # Only attempts that send nothing are repeated so often: a proxy may cut each upload near its end.
        return request.is_large_transfer and self.has_answered and is_unreachable(error)

    def _send_once(self, request: Request) -> BaseHTTPResponse:
        url = url_of(self._destination, request.key, request.query)
        date = datetime.fromtimestamp(self._now(), UTC)
        checksums = self._checksums(request)
        # Some versions of minio declare a dict, and others need this class, which works with both.
        to_sign: Any = HTTPHeaderDict({"Host": url.netloc, "x-amz-date": f"{date:%Y%m%dT%H%M%SZ}", **checksums})
        to_sign.update(request.headers)  # Ceph refuses an unsigned Content-Type
        to_sign.discard("Range")  # proxies change it
        headers = sign_v4_s3(
            method=request.method,
            url=url,
            region=self._destination.region,
            headers=to_sign,
            credentials=Credentials(self._destination.access_key, self._destination.secret_key),
            content_sha256=checksums["x-amz-content-sha256"],
            date=date,
        )
        headers.update(request.headers)
        if request.method in ("PUT", "POST"):
            headers["Content-Length"] = str(len(request.body))
        is_download = request.method == "GET" and bool(request.key) and not request.query
        return self._transport.urlopen(
            request.method, url.geturl(), body=request.body, headers=headers, preload_content=not is_download
        )

    def _checksums(self, request: Request) -> dict[str, str]:
        headers = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        if not self._has_tls:
            headers["x-amz-content-sha256"] = request.sha256 or hashlib.sha256(request.body).hexdigest()
        if self._sends_md5 and request.method == "PUT":
            headers["Content-MD5"] = b64encode(hashlib.md5(request.body, usedforsecurity=False).digest()).decode()
        return headers

    def _now(self) -> float:
        return time.time() + self.clock_offset + self._skew

    def _correct(self, refusal: Refusal) -> bool:
        """Adopt the time, the region or the checksum that the service wants. Return True if any has changed."""
        if refusal.status not in (301, 307, 400, 401, 403):
            return False
        before = (self._skew, self._destination, self._sends_md5)
        if refusal.time and abs(refusal.time - self._now()) > MAX_SKEW:
            self._skew += refusal.time - self._now()
        if refusal.region:
            self._destination = replace(self._destination, region=refusal.region)
        if "content-md5" in refusal.message.lower():  # a bucket with Object Lock
            self._sends_md5 = True
        return (self._skew, self._destination, self._sends_md5) != before

"""MinIO's S3 client, adapted to repeat requests, and to learn the region and the time from the service.

The library has no options for these, so this module overrides private methods. It also holds all other uses of them.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from minio import Minio
from minio.time import to_amz_date
from urllib3 import BaseHTTPResponse
from urllib3.exceptions import HTTPError

from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3_refusals import Refusal
from kairos_sdk.offsite.s3_transport import Transport, is_interruption

PAUSES = (0.5, 1.0, 2.0, 4.0, 8.0)
"""Seconds before each repeat of a request. More would keep a user waiting; an agent tries again later anyway."""

MAX_PAUSE = 60.0
"""Seconds of a service's `Retry-After` that are followed, at most."""

MAX_SKEW = 120.0
"""Seconds of difference from which a refusal is put down to the clock. AWS allows 15 minutes, other services less."""

ABANDONED = 86400.0
"""Seconds after which an incomplete upload of another file counts as abandoned."""

_REGION_IN_HOST = re.compile(r"s3\.([a-z]{2}-[a-z0-9-]+)\.[^.]+\.[^.]+")


class Client(Minio):
    """A client for one bucket. It uses only the given endpoint and key, never those of the environment or of AWS."""

    def __init__(self, destination: Destination, pacer: Pacer) -> None:
        scheme, _, host = destination.endpoint.partition("://")
        super().__init__(
            endpoint=host,
            access_key=destination.access_key,
            secret_key=destination.secret_key,
            secure=scheme == "https",
            region=destination.region or None,
            http_client=Transport(destination, pacer),
        )
        self.clock_offset = 0.0
        """Seconds from this machine's clock to the network's time."""
        self.pages: set[str] = set()
        """The queries of the current listing."""
        self._pacer = pacer
        self._skew = 0.0
        named = _REGION_IN_HOST.fullmatch(host)
        self._region = self._base_url.region or (named[1] if named else "us-east-1")

    def abort_abandoned(self, bucket: str, prefix: str, key: str) -> None:
        """Free the parts that power cuts have left, if the key may. They are invisible, but count for the bill."""
        with suppress(Refusal, HTTPError, ValueError, SyntaxError):
            for upload in self._list_multipart_uploads(bucket, prefix=prefix).uploads:
                started = upload.initiated_time
                is_old = started is not None and self._now() - started.timestamp() > ABANDONED
                if upload.object_name == key or (is_old and upload.object_name.startswith(prefix)):
                    self._abort_multipart_upload(bucket, upload.object_name, upload.upload_id or "")

    def _abort_multipart_upload(self, bucket_name: str, object_name: str, upload_id: str) -> None:
        with suppress(Refusal, HTTPError):  # or this error would hide the one that has ended the upload
            super()._abort_multipart_upload(bucket_name, object_name, upload_id)

    def _get_region(self, bucket_name: str | None = None) -> str:
        """Do not ask with GetBucketLocation, which needs another right. A refusal names the right region."""
        return self._region

    def _now(self) -> float:
        return time.time() + self.clock_offset + self._skew

    def _build_headers(self, *arguments: Any, **options: Any) -> tuple[Any, datetime]:
        headers, _ = super()._build_headers(*arguments, **options)
        date = datetime.fromtimestamp(self._now(), UTC)
        headers["x-amz-date"] = to_amz_date(date)
        return headers, date

    def _url_open(self, method: str, region: str, *arguments: Any, **options: Any) -> BaseHTTPResponse:
        self._require_new_page(options.get("query_params") or {})
        headers = options.pop("headers", None) or {}
        pauses = list(PAUSES)
        corrections = 2  # the clock, and then the region
        while True:
            try:
                return super()._url_open(method, self._region, *arguments, headers=dict(headers), **options)  # type: ignore[misc]
            except Refusal as refusal:
                if corrections and self._correct(refusal):
                    corrections -= 1
                elif pauses and refusal.is_transient:
                    self._pacer.pause(max(pauses.pop(0), min(refusal.retry_after, MAX_PAUSE)))
                else:
                    raise
            except HTTPError as error:
                if not (pauses and is_interruption(error)):
                    raise
                self._pacer.pause(pauses.pop(0))

    def _correct(self, refusal: Refusal) -> bool:
        """Adopt the service's time or region for signatures. Return True if either has changed."""
        if refusal.status not in (301, 307, 400, 401, 403):
            return False
        before = (self._skew, self._region)
        if refusal.time and abs(refusal.time - self._now()) > MAX_SKEW:
            self._skew += refusal.time - self._now()
        self._region = refusal.region or self._region
        return (self._skew, self._region) != before

    def _require_new_page(self, query: dict[str, Any]) -> None:
        if "list-type" not in query:
            return
        if str(query) in self.pages:
            raise OperationError("the S3 service repeats a page of its listing. Update it, or tell its provider")
        self.pages.add(str(query))

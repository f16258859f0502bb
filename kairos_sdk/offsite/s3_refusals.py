"""Interprets the error responses of S3 services. No I/O.

Services differ in their codes, and a reverse proxy in front of one sends none. So the HTTP status counts too.
"""

from __future__ import annotations

import html
import re
from collections.abc import Mapping
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz

from kairos_sdk.offsite.destination import Destination
from kairos_sdk.text import clean

_FULL = re.compile(r"quota|storage ?full|insufficient ?storage|storage cap|no space left", re.IGNORECASE)
_CAPPED = re.compile(r"(download|bandwidth|egress|transaction).{0,40}\b(cap|limit|quota)\b", re.IGNORECASE)
_THROTTLED = (
    "SlowDown",
    "SlowDownRead",
    "SlowDownWrite",
    "TooManyRequests",
    "RequestLimitExceeded",
    "RequestRateLimitExceeded",
)
_TRANSIENT = ("InternalError", "RequestTimeout", "IncompleteBody", "BadDigest", "OperationAborted")
_WRONG_REGION = ("AuthorizationHeaderMalformed", "PermanentRedirect", "InvalidRegion", "InvalidRegionName")
_REGION = re.compile(r"[A-Za-z0-9_-]{1,63}")

_CUT_UPLOAD = "The request body was too small"
"""Backblaze B2's message for an upload that has broken on its way. Its code is only `InvalidRequest`."""

_ADVICE = {
    **dict.fromkeys(
        ("AccountProblem", "AllAccessDisabled", "UserSuspended"),
        "the provider has disabled the account or the bucket. Check the account, and its bills",
    ),
    # Only a request for the bucket itself gets here. The service has taken the bucket's name for that of a file.
    "NoSuchKey": "the endpoint seems to be the address of a bucket. Remove the bucket's name from the endpoint",
    "InvalidAccessKeyId": "the service does not know the access key. Check the key's ID, and the endpoint",
    "SignatureDoesNotMatch": "the secret of the access key is wrong, or a reverse proxy changes the requests. "
    "Check the secret",
    "InvalidObjectState": "a file is in an archive tier, such as Glacier. Restore the copy's files from there, and "
    "remove the bucket's rule that moves them",
    "NoSuchBucket": "the bucket does not exist. Create it, or check its name and the endpoint",
    "RequestTimeTooSkewed": "the clocks of this machine and of the service differ. Set both to the right time",
}

_GARAGE = {"Forbidden: Invalid signature": "SignatureDoesNotMatch", "Forbidden: No such key": "InvalidAccessKeyId"}
"""The usual codes for some messages of Garage, which gives them all the code `AccessDenied`."""


class Refusal(Exception):
    """An error response. It never leaves the store's child process."""

    def __init__(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        text = body[:8192].decode(errors="replace")
        self.status = status
        self.code = _element(text, "Code")
        self.message = _element(text, "Message")
        region = headers.get("x-amz-bucket-region") or _element(text, "Region")
        self.region = region if _REGION.fullmatch(region) else ""
        self.time = _unix_time(headers.get("Date", ""))
        wait = headers.get("Retry-After", "")
        self.retry_after = int(wait) if re.fullmatch(r"[0-9]{1,6}", wait) else 0

    @property
    def is_throttled(self) -> bool:
        return self.status == 429 or self.code in _THROTTLED

    @property
    def is_full(self) -> bool:
        return not self.is_throttled and (self.status == 507 or bool(_FULL.search(f"{self.code} {self.message}")))

    @property
    def is_transient(self) -> bool:
        """True if the same request may succeed a moment later."""
        is_failure = self.status in (408, 500, 502, 503, 504) or self.code in _TRANSIENT
        return self.is_throttled or self.message.startswith(_CUT_UPLOAD) or (is_failure and not self.is_full)

    def explain(self, destination: Destination, right: str) -> str:
        """Return what has happened, and what to do. `right` is the permission that the request needs."""
        quoted = ": ".join(filter(None, (self.code, self.message))) or f"HTTP status {self.status}"
        for secret in filter(None, (destination.secret_key, destination.access_key)):
            quoted = quoted.replace(secret, "***")
        # The service's own reason comes before the advice, which may be a guess.
        event, period, remedy = self._advice(right).partition(". ")
        return f"{event} ({clean(quoted, 160)}){period}{remedy}"

    def _advice(self, right: str) -> str:
        code = next((code for start, code in _GARAGE.items() if self.message.startswith(start)), self.code)
        is_capped = not self.is_throttled and bool(_CAPPED.search(self.message))
        cases = (
            (code in _ADVICE, _ADVICE.get(code, "")),
            (is_capped, "the account has reached a usage cap. Raise it at the provider, or wait until it is reset"),
            (self.is_full, "the bucket is full. Raise its quota, or free some space"),
            (self.is_throttled, "the service limits the rate of requests. Try again later, or set a speed limit"),
            (self.code in _WRONG_REGION, "the bucket is in another region. Check the region and the endpoint"),
            (300 <= self.status < 400, "the endpoint redirects to another address. Use that address as the endpoint"),
            (self.status == 407, "the proxy refuses the login. Check it in p2p.proxy.url or HTTPS_PROXY"),
            (self.status in (401, 403), f"access is denied. Check the bucket's name, and that the key has {right}"),
            (self.status == 413, "the upload is too large for the server. Let its reverse proxy accept 100 MB"),
            (self.is_transient, "the service has failed. Try again later. If it is yours, check its log and its disk"),
            (not self.code, "the endpoint does not answer as an S3 service does. Check its address and port"),
        )
        return next((advice for applies, advice in cases if applies), "the service refuses the request")


def _element(text: str, name: str) -> str:
    match = re.search(f"<{name}>([^<]*)</{name}>", text)
    return html.unescape(match[1]) if match else ""


def _unix_time(date: str) -> float | None:
    with suppress(ValueError, OverflowError):
        if parts := parsedate_tz(date):
            return mktime_tz(parts)
    return None

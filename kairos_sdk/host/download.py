"""Downloads files from https, http and file URLs, within limits on size and time. All calls block.

Import this module only when needed, so that an agent does not otherwise load an HTTP client. `proxy_for` selects
the proxy. Redirects are followed only to HTTPS, or from HTTP to HTTP. A server's login comes from `~/.netrc`.
"""

from __future__ import annotations

import logging
import math
import os
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import KW_ONLY, dataclass, field
from http.client import HTTPException, InvalidURL
from itertools import chain
from pathlib import Path
from string import punctuation
from typing import Protocol
from urllib.parse import quote, urljoin, urlsplit
from urllib.request import url2pathname

from urllib3 import BaseHTTPResponse, HTTPResponse
from urllib3.exceptions import HTTPError
from urllib3.util import Url, parse_url

from kairos_core.errors import EngineError
from kairos_core.host.redaction import without_logins
from kairos_sdk.host.http_client import basic_authorization, cause_of, send
from kairos_sdk.host.netrc_login import LOGIN_ADVICE, login_for
from kairos_sdk.host.partial_download import (
    InvalidReleaseError,
    PartialDownload,
    check_disk_space,
    open_partial_download,
)
from kairos_sdk.text import has_login
from kairos_sdk.transfers.watch import TransferState

LARGEST_TEXT = 64 << 10
"""Maximum size of a checksum file in bytes; real ones have 300. Stops a wrong URL from filling the memory."""

TEXT_TIME = 60.0
"""Time limit for a small text file in seconds, including retries. Stops a server that sends very slowly."""

_RETRIED_CODES = (408, 425, 429)
"""HTTP status codes that are retried, in addition to 500 and above. Source: RFC 9110 and 6585."""

MAX_REDIRECTS = 10
"""Redirects that are followed for one file. A release on GitHub needs two."""

_RETRY_ADVICE = "Check the network and the server; a partial download is kept, and the next attempt resumes it."
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The time limits of a download, in seconds.

    `silence`: the read timeout. `total`: the limit for one file, including retries. 30 minutes are enough for 70 MB at
    40 kB/s; on a slower link the download fails, and the next one resumes it. `pauses`: the delays between retries;
    more of them survive longer outages.
    """

    silence: float = 20.0
    total: float = 1800.0
    pauses: tuple[float, ...] = (1.0, 2.0, 4.0, 8.0)


class Progress(Protocol):
    """Receives the progress of a download, in bytes. `total` is 0 if unknown."""

    done: int
    total: int


class DownloadError(EngineError):
    """A server did not deliver a file. `reason` is the cause alone, without the URL and the advice.

    If it `is_transient`, the connection or the server has failed, and the URL may well be right.
    """

    def __init__(self, message: str, reason: str = "", *, is_transient: bool = False) -> None:
        super().__init__(message)
        self.reason = reason
        self.is_transient = is_transient


class TooLargeError(EngineError):
    """A file exceeds the size limit."""


@dataclass
class Downloader:
    """Downloads the release files of the program `name`. Setting the event `stopped` cancels a download.

    `largest` is the size limit of `file`, in bytes; it stops a wrong or hostile server from filling the disk. The
    `advice` argument of each method is the suggested fix, which is appended to permanent errors.
    """

    name: str
    _: KW_ONLY
    largest: int = 512 << 20
    timeouts: Timeouts = field(default_factory=Timeouts)
    stopped: threading.Event = field(default_factory=threading.Event)
    progress: Progress | None = None
    on_progress: Callable[[TransferState], None] | None = None

    def read(
        self, url: str, advice: str, limit: int = LARGEST_TEXT, *, stop_at: Callable[[str], object] | None = None
    ) -> bytes:
        """Download a file of at most `limit` bytes into memory. Raises DownloadError, TooLargeError.

        If `stop_at` accepts the target of a redirect, that target is returned instead of being loaded.
        """

        def attempt(deadline: float) -> bytes:
            data = b""
            with self._opened(url, advice, {}, stop_at) as response:
                if response.get_redirect_location():
                    return response.headers["Location"].encode()
                for chunk in self._chunks(response, deadline):
                    data += chunk
                    if len(data) > limit:
                        raise TooLargeError(
                            f"the file at {url} has more than {limit >> 10} kB: it is not a {self.name} release file."
                        )
            return data

        return self._retry(url, attempt, TEXT_TIME)

    def file(self, url: str, path: Path, digest: str, advice: str) -> None:
        """Download a file to `path` (mode 0600), resuming a partial download, and verify its checksum.

        Raises InvalidReleaseError and deletes the file if its SHA-256 is not `digest`. Other errors raise EngineError
        and keep the partial file.
        """
        with open_partial_download(path) as part:
            found = self._fetched(url, part, advice)
            if found != digest and part.is_resumed:  # the file may have changed on the server in between
                part.restart()
                found = self._fetched(url, part, advice)
            if found != digest:
                part.discard()
                raise InvalidReleaseError(
                    f"{url} is damaged: its SHA-256 is {found}, its checksum file says {digest}. "
                    "It was deleted. Check the mirror and any proxy in between."
                )
            part.finish()

    def _fetched(self, url: str, part: PartialDownload, advice: str) -> str:
        self._retry(url, lambda deadline: self._continue(url, part, deadline, advice))
        return part.digest()

    def _continue(self, url: str, part: PartialDownload, deadline: float, advice: str) -> None:
        with self._opened(url, advice, part.headers()) as response:
            if response.status == 416:
                return  # nothing left to download; the checksum shows whether the file is complete
            if response.status != 206:
                part.restart(response.headers.get("ETag"))
            elif not part.resume(response.headers.get("Content-Range")):
                part.restart()
                raise _TransientError("the server sent a different byte range than requested")
            length = _length(response) or 0
            if part.size + length > self.largest:
                raise TooLargeError(f"{url} has {length >> 20} MB, which is too large for {self.name}. {advice}")
            check_disk_space(part.path.parent, length)
            total = part.size + length if length else 0
            for chunk in chain([b""], self._chunks(response, deadline)):  # report the progress before the first byte
                part.append(chunk)
                if self.progress is not None:
                    self.progress.done = part.size
                    self.progress.total = total
                if self.on_progress is not None:
                    self.on_progress(TransferState(done=part.size, total=total))
                if part.size > self.largest:
                    part.discard()
                    raise TooLargeError(
                        f"{url} is larger than {self.largest >> 20} MB, so it is not {self.name}. {advice}"
                    )

    def _retry[T](self, url: str, attempt: Callable[[float], T], limit: float = math.inf) -> T:
        """Call `attempt`, and call it again when the connection breaks. Raises EngineError."""
        if has_login(url):
            raise _failure(f"the files of {self.name}", "the URL has a login", LOGIN_ADVICE)
        deadline = time.monotonic() + min(self.timeouts.total, limit)
        for pause in (*self.timeouts.pauses, None):
            try:
                return attempt(deadline)
            except _TransientError as error:
                if pause is None or time.monotonic() + pause > deadline:
                    raise _failure(url, error, _RETRY_ADVICE) from None
                _log.info("fetching %s again in %.0f s: %s", url, pause, error)
                self.stopped.wait(pause)
                self._check_cancelled()
        raise AssertionError("the download retry loop ended without a result; this is a bug")

    @contextmanager
    def _opened(
        self, url: str, advice: str, headers: Mapping[str, str], stop_at: Callable[[str], object] | None = None
    ) -> Iterator[BaseHTTPResponse]:
        """Provide a good response, or a redirect that `stop_at` accepts. Raises DownloadError, _TransientError."""
        with ExitStack() as stack:
            try:
                with _reading():
                    is_file = urlsplit(url).scheme == "file"
                    opening = _local_file(url) if is_file else self._followed(url, headers, stop_at)
                    response = stack.enter_context(opening)
            except _PermanentError as error:
                raise _failure(url, error, advice) from None
            code = response.status
            if code in _RETRIED_CODES or code >= 500:
                raise _TransientError(f"{code} {response.reason}")
            is_expected = code < 300 or response.get_redirect_location() or (code == 416 and headers)
            if not is_expected:
                # The reason phrase of a redirect may contain its target, whose query may include a key.
                reason = "invalid redirect" if code < 400 else response.reason
                raise _failure(url, f"{code} {reason}", LOGIN_ADVICE if code == 401 else advice)
            yield response

    @contextmanager
    def _followed(
        self, url: str, headers: Mapping[str, str], stop_at: Callable[[str], object] | None
    ) -> Iterator[BaseHTTPResponse]:
        """Follow redirects, and provide the last response. Each request gets its own proxy and login."""
        first_host = parse_url(url).host
        for _ in range(MAX_REDIRECTS + 1):
            parts = parse_url(url)  # `urlsplit` may find another host than the one to which urllib3 connects
            if parts.auth or parts.scheme not in ("http", "https"):
                raise ValueError("invalid URL")
            # Anybody on the path can redirect plain HTTP, and would then read the login for a host of their choice.
            may_log_in = parts.scheme == "https" or parts.host == first_host
            with self._requested(parts, headers, may_log_in=may_log_in) as response:
                if location := response.get_redirect_location():
                    url = urljoin(url, quote(location, safe=punctuation, encoding="latin-1"))
                    response.headers["Location"] = url
                if not location or (stop_at and stop_at(url)):
                    yield response
                    return
            scheme = urlsplit(url).scheme
            if scheme not in ("https", parts.scheme):
                raise _PermanentError(
                    f"the server redirects from {parts.scheme} to {scheme}, and Kairos does not follow such redirects"
                )
        raise _PermanentError(f"{response.status} invalid redirect")

    @contextmanager
    def _requested(self, url: Url, headers: Mapping[str, str], *, may_log_in: bool) -> Iterator[BaseHTTPResponse]:
        """Send a request, and if it is refused, repeat it once with the login for its host.

        The first request has none, so an outdated entry for github.com does not break a public download. Some servers
        hide private files behind 403 or 404.
        """
        headers = {"User-Agent": "kairos", **headers}
        with send(f"GET {url}", headers, self.timeouts.silence) as response:
            login = login_for(url.host or "") if may_log_in and response.status in (401, 403, 404) else None
            if login is None:
                yield response
                return
        headers = {**headers, "Authorization": basic_authorization(login.encode())}
        with send(f"GET {url}", headers, self.timeouts.silence) as response:
            yield response

    def _chunks(self, response: BaseHTTPResponse, deadline: float) -> Iterator[bytes]:
        """Yield a response's bytes as they arrive, so that a timeout or a broken connection loses no received data."""
        length = _length(response)
        received = 0
        while True:
            self._check_cancelled()
            if time.monotonic() > deadline:
                raise _TransientError(f"the download took too long; {received} bytes were received in the last attempt")
            with _reading():
                chunk = response.read1(1 << 16, decode_content=False)
            if not chunk:
                break
            received += len(chunk)
            yield chunk
        if length is not None and received < length:
            raise _TransientError(f"the connection ended after {received} of {length} bytes")

    def _check_cancelled(self) -> None:
        if self.stopped.is_set():
            raise EngineError("the download was cancelled because the agent is stopping.")


class _TransientError(Exception):
    """A broken connection or a temporary server error: a retry may succeed."""


class _PermanentError(Exception):
    """A permanent error: a retry will not succeed."""


@contextmanager
def _local_file(url: str) -> Iterator[BaseHTTPResponse]:
    """Provide the file of a `file:` URL as a response."""
    parts = urlsplit(url)
    if parts.netloc not in ("", "localhost"):
        raise ValueError("invalid URL")
    with open(url2pathname(parts.path), "rb") as file:
        headers = {"Content-Length": str(os.fstat(file.fileno()).st_size)}
        yield HTTPResponse(file, headers, 200, preload_content=False, enforce_content_length=False)


@contextmanager
def _reading() -> Iterator[None]:
    """Convert network errors to _TransientError or _PermanentError."""
    try:
        yield
    except (OSError, HTTPError, HTTPException, ValueError) as error:
        reason = cause_of(error)
        if isinstance(reason, ssl.SSLCertVerificationError):
            raise _PermanentError(
                f"{reason.verify_message}; is the clock right, and does this machine trust the certificate's issuer?"
                " To trust another issuer, set SSL_CERT_FILE, or p2p.proxy.ca for the nodes"
            ) from None
        if isinstance(reason, InvalidURL | ValueError):  # their text quotes the address, and a proxy's has a password
            raise _PermanentError("the URL, its redirect or the proxy's address (HTTPS_PROXY) is invalid") from None
        if isinstance(reason, FileNotFoundError | IsADirectoryError | PermissionError | NotADirectoryError):
            raise _PermanentError(reason.strerror) from None  # of a file URL
        raise _TransientError(getattr(reason, "strerror", None) or str(reason) or type(reason).__name__) from None


def _failure(url: str, reason: object, advice: str) -> DownloadError:
    message = f"cannot fetch {without_logins(url)}: {reason}. {advice}"
    return DownloadError(message, str(reason), is_transient=isinstance(reason, _TransientError))


def _length(response: BaseHTTPResponse) -> int | None:
    text = response.headers.get("Content-Length", "")
    return int(text) if text.isdecimal() else None

"""Downloads the k3s binary, checksums and release channel data from the k3s releases or a mirror. All calls block.

Imported only when needed, so that an agent does not otherwise load an HTTP client. urllib honours HTTPS_PROXY,
HTTP_PROXY and NO_PROXY.
"""

from __future__ import annotations

import logging
import math
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any, TypeVar
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

from kairos_core import EngineError, keep_old_names
from kairos_engine_k3s.binary import InvalidReleaseError
from kairos_engine_k3s.partial_download import PartialDownload, check_disk_space, open_partial_download
from kairos_engine_k3s.progress import Progress
from kairos_engine_k3s.release import parse_channel

keep_old_names(__name__)

LARGEST = 512 << 20
"""Maximum size of the binary in bytes; k3s has 70 MB. Stops a wrong or hostile server from filling the disk."""

LARGEST_TEXT = 64 << 10
"""Maximum size of a checksum file in bytes; real ones have 300. Stops a wrong URL from filling the memory."""

TEXT_TIME = 60.0
"""Time limit for a small text file in seconds, including retries. Stops a server that sends very slowly."""

_RETRIED_CODES = (408, 425, 429)
"""HTTP status codes that are retried, in addition to 500 and above. Source: RFC 9110 and 6585."""

_log = logging.getLogger(__name__)
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The time limits of a download, in seconds.

    `silence`: the read timeout. `total`: the limit for one file, including retries. 30 minutes are enough for k3s at 40
    kB/s; on a slower link the download fails, and the next one resumes it. `pauses`: the delays between retries; more
    of them survive longer outages.
    """

    silence: float = 20.0
    total: float = 1800.0
    pauses: tuple[float, ...] = (1.0, 2.0, 4.0, 8.0)


class Downloader:
    """Downloads k3s release files and counts the bytes in `progress`. Setting the event `stopped` cancels a download.

    The `advice` argument of each method is the suggested fix, which is appended to permanent errors.
    """

    def __init__(
        self, stopped: threading.Event, patience: Timeouts | None = None, progress: Progress | None = None
    ) -> None:
        self._stopped, self._timeouts = stopped, patience or Timeouts()
        self._progress = progress or Progress("")

    def text(self, url: str, advice: str) -> str:
        """Download a short file and return its text. Raises EngineError."""

        def attempt(deadline: float) -> str:
            with self._opened(url, advice, _Redirects()) as response:
                return self._short(url, response, deadline)

        return self._retry(url, attempt, TEXT_TIME)

    def channel(self, url: str, advice: str) -> str:
        """Return the current version of a release channel without loading its release page. Raises EngineError."""

        def attempt(deadline: float) -> str:
            with self._opened(url, advice, _Redirects(to_version=True)) as response:
                return response.headers["Location"] or self._short(url, response, deadline)

        version = parse_channel(self._retry(url, attempt, TEXT_TIME))
        if version is None:
            raise EngineError(f"{url} returned no k3s version, neither as a redirect nor as text. {advice}")
        return version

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
        with self._opened(url, advice, _Redirects(), part.headers()) as response:
            if response.status == 416:
                return  # nothing left to download; the checksum shows whether the file is complete
            if response.status != 206:
                part.restart(response.headers["ETag"])
            elif not part.resume(response.headers["Content-Range"]):
                part.restart()
                raise _TransientError("the server sent a different byte range than requested")
            length = _length(response) or 0
            if part.size + length > LARGEST:
                raise EngineError(f"{url} has {length >> 20} MB, which is too large for k3s. {advice}")
            check_disk_space(part.path.parent, length)
            self._progress.done, self._progress.total = part.size, part.size + length if length else 0
            for chunk in self._chunks(response, deadline):
                part.append(chunk)
                self._progress.done = part.size
                if part.size > LARGEST:
                    part.discard()
                    raise EngineError(f"{url} is larger than {LARGEST >> 20} MB, so it is not k3s. {advice}")

    def _retry(self, url: str, attempt: Callable[[float], T], limit: float = math.inf) -> T:
        """Call `attempt`, and call it again when the connection breaks. Raises EngineError."""
        deadline = time.monotonic() + min(self._timeouts.total, limit)
        for pause in (*self._timeouts.pauses, None):
            try:
                return attempt(deadline)
            except _TransientError as error:
                if pause is None or time.monotonic() + pause > deadline:
                    raise EngineError(
                        f"cannot fetch {url}: {error}. Check the network and the server; a partial download is "
                        "kept, and the next attempt resumes it."
                    ) from None
                _log.info("fetching %s again in %.0f s: %s", url, pause, error)
                self._stopped.wait(pause)
                self._check_cancelled()
        raise AssertionError("the download retry loop ended without a result; this is a bug")

    @contextmanager
    def _opened(
        self, url: str, advice: str, redirects: _Redirects, headers: dict[str, str] | None = None
    ) -> Iterator[Any]:
        request = Request(url, headers={"User-Agent": "kairos", **(headers or {})})  # noqa: S310 - the settings
        try:  # allow only https, http and file
            with _reading():
                response = build_opener(redirects).open(request, timeout=self._timeouts.silence)
        except HTTPError as error:
            if not redirects.has_version and not (error.code == 416 and headers):
                error.close()  # it holds the connection
                if error.code in _RETRIED_CODES or error.code >= 500:
                    raise _TransientError(f"{error.code} {error.reason}") from None
                # The reason phrase of a redirect contains its target, whose query may include a key.
                reason = "invalid redirect" if error.code < 400 else error.reason
                raise EngineError(f"cannot fetch {url}: {error.code} {reason}. {advice}") from None
            response = error
        except _PermanentError as error:
            raise EngineError(f"cannot fetch {url}: {error}. {advice}") from None
        with response:
            yield response

    def _short(self, url: str, response: Any, deadline: float) -> str:
        data = b""
        for chunk in self._chunks(response, deadline):
            data += chunk
            if len(data) > LARGEST_TEXT:
                raise EngineError(
                    f"the file at {url} has more than {LARGEST_TEXT >> 10} kB: it is not a k3s release file."
                )
        return data.decode(errors="replace")

    def _chunks(self, response: Any, deadline: float) -> Iterator[bytes]:
        """Yield a response's bytes as they arrive, so that a timeout or a broken connection loses no received data."""
        length, received = _length(response), 0
        while True:
            self._check_cancelled()
            if time.monotonic() > deadline:
                raise _TransientError(f"the download took too long; {received} bytes were received in the last attempt")
            with _reading():
                chunk = response.read1(1 << 16)
            if not chunk:
                break
            received += len(chunk)
            yield chunk
        if length is not None and received < length:
            raise _TransientError(f"the connection ended after {received} of {length} bytes")

    def _check_cancelled(self) -> None:
        if self._stopped.is_set():
            raise EngineError("the download was cancelled because the agent is stopping.")


class _TransientError(Exception):
    """A broken connection or a temporary server error: a retry may succeed."""


class _PermanentError(Exception):
    """A permanent error: a retry will not succeed."""


class _Redirects(HTTPRedirectHandler):
    """Follows HTTP redirects, except those from HTTPS to HTTP and those from a k3s release channel to its web page."""

    def __init__(self, to_version: bool = False) -> None:
        self._to_version, self.has_version = to_version, False

    def redirect_request(  # noqa: PLR0913, PLR0917 - urllib's signature
        self, req: Request, fp: Any, code: int, msg: str, headers: Any, newurl: str
    ) -> Request | None:
        if self._to_version and parse_channel(newurl):
            self.has_version = True
            return None
        fp.close()  # otherwise urllib reads the whole body, which may be endless
        scheme = urlsplit(newurl).scheme
        if scheme not in ("https", req.type):
            raise _PermanentError(
                f"the server redirects from {req.type} to {scheme}, and Kairos does not follow such redirects"
            )
        return super().redirect_request(req, fp, code, msg, headers, newurl)


@contextmanager
def _reading() -> Iterator[None]:
    """Convert network errors to _TransientError or _PermanentError."""
    try:
        yield
    except HTTPError:
        raise
    except (OSError, HTTPException, ValueError) as error:
        reason: Any = error.reason if isinstance(error, URLError) else error  # it only wraps the cause
        if isinstance(reason, ssl.SSLCertVerificationError):
            # The system's certificate authorities are trusted, and those in SSL_CERT_FILE.
            raise _PermanentError(
                f"{reason.verify_message}; is the clock right, and does this machine trust the certificate's issuer?"
            ) from None
        if isinstance(reason, FileNotFoundError | IsADirectoryError | PermissionError | NotADirectoryError):
            raise _PermanentError(reason.strerror) from None  # of a file URL
        raise _TransientError(getattr(reason, "strerror", None) or str(reason) or type(reason).__name__) from None


def _length(response: Any) -> int | None:
    text = response.headers["Content-Length"] or ""
    return int(text) if text.isdecimal() else None

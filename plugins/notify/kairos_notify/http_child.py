"""The child process that makes one HTTP request. It reads the request as JSON, and prints the result as JSON.

Nothing of the URL is on its command line or in a reason. An exception's text often has the URL, so none is printed.
"""

from __future__ import annotations

import errno
import json
import os
import socket
import ssl
import sys
from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from http.client import HTTPException
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit

from urllib3.exceptions import HTTPError

from kairos_core import __version__
from kairos_sdk.host.http_client import basic_authorization, cause_of, send

MAX_ANSWER = 1 << 16
"""Bytes of an answer that are read."""

SOCKET_TIMEOUT = 10.0
"""Seconds for each step. It is below the parent's limit, so that there is time to try a host's second address."""


def perform(request: Mapping[str, Any]) -> dict[str, Any]:
    """Make a request, through the proxy of the environment. No redirect is followed."""
    parts = urlsplit(request["url"])
    login, _, address = parts.netloc.rpartition("@")
    headers = {"User-Agent": f"kairos/{__version__}", **request["headers"]}
    if login:
        headers["Authorization"] = basic_authorization(unquote_to_bytes(login))
    url = parts._replace(netloc=address).geturl()
    with send(f"{request['method']} {url}", headers, SOCKET_TIMEOUT, request["body"].encode() or None) as response:
        result: dict[str, Any] = {"status": response.status, "retry_after": _retry_after(response.headers)}
        with suppress(OSError, HTTPError):  # the status alone says that the message has arrived
            if request["wants_body"]:
                result["body"] = response.read(MAX_ANSWER).decode(errors="replace")
        return result


def _retry_after(headers: Mapping[str, str]) -> float:
    """Return the seconds in Retry-After (RFC 9110, section 10.2.3). A date is compared with the server's own clock."""
    value = (headers.get("Retry-After") or "").strip()
    try:
        if value.isdecimal():
            return float(value[:9])
        return max((parsedate_to_datetime(value) - parsedate_to_datetime(headers["Date"])).total_seconds(), 0.0)
    except ValueError, KeyError, OverflowError:
        return 0.0


def reason_of(error: object) -> str:
    """Describe a failure without the exception's own text."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return "its TLS certificate has expired, is for another name, or is from a CA that the machine does not trust"
    reasons: dict[type[Exception], str] = {
        ssl.SSLError: "the TLS handshake failed",
        socket.gaierror: "its host name was not found",
        TimeoutError: "it did not answer in time",
        HTTPException: "it did not answer with HTTP",
    }
    for kind, reason in reasons.items():
        if isinstance(error, kind):
            return reason
    if isinstance(error, OSError) and error.errno in errno.errorcode:
        return f"the connection failed: {os.strerror(error.errno or 0)}"
    if isinstance(error, OSError):
        return "the connection failed, or the proxy refused it"
    return f"the request failed with {type(error).__name__}"


def main() -> None:
    try:
        result = perform(json.loads(sys.stdin.read()))
    except Exception as error:
        result = {"reason": reason_of(cause_of(error))}
    sys.stdout.write(json.dumps(result))


if __name__ == "__main__":
    main()

"""Sends HTTP requests to servers outside the cluster, with this machine's proxy and certificate authorities.

All calls block. Import this module only when needed, so that an idle agent does not load urllib3.
"""

from __future__ import annotations

import logging
import ssl
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from urllib.parse import unquote_to_bytes, urlsplit

from urllib3 import BaseHTTPResponse, PoolManager, ProxyManager
from urllib3.exceptions import HTTPError

from kairos_sdk.host.proxy import proxy_for
from kairos_sdk.host.tls_trust import tls_context


def connections_to(url: str, timeout: float, context: ssl.SSLContext | None = None) -> PoolManager:
    """Return a pool for requests to one server. `timeout` is in seconds of silence. `context` replaces `tls_context`.

    Raises ValueError if the URL or the proxy's is invalid. Its text may contain a password, so never show it.
    """
    logging.getLogger("urllib3").setLevel(logging.ERROR)  # it logs URLs, which may contain a key
    if context is None and urlsplit(url).scheme == "https":  # the certificate authorities take time to load
        context = tls_context()
    proxy = proxy_for(url)
    if proxy is None:
        return PoolManager(timeout=timeout, ssl_context=context)
    scheme, _, rest = proxy.partition("://")
    login, _, address = rest.rpartition("@")  # a URL parser would stop at a slash in the password
    return ProxyManager(
        f"{scheme}://{address}",
        proxy_headers={"Proxy-Authorization": basic_authorization(unquote_to_bytes(login))} if login else {},
        proxy_ssl_context=tls_context() if scheme == "https" else None,
        timeout=timeout,
        ssl_context=context,
    )


@contextmanager
def send(
    request: str, headers: Mapping[str, str], timeout: float, body: bytes | None = None
) -> Iterator[BaseHTTPResponse]:
    """Send `METHOD URL` once, and provide the unread response. No redirect is followed, and nothing is decompressed.

    Raises OSError, ValueError and urllib3's HTTPError, whose texts may contain secrets. See `cause_of`.
    """
    method, _, url = request.partition(" ")
    with connections_to(url, timeout) as connections:
        response = connections.urlopen(
            method,
            url.partition("#")[0],
            body=body,
            headers={"Connection": "close", **headers},
            redirect=False,
            retries=False,
            preload_content=False,
            decode_content=False,
            enforce_content_length=False,  # the caller may keep a part
        )
        with closing(response):
            yield response


def basic_authorization(login: bytes) -> str:
    """Return the value of an Authorization header for `user:password`, or for a user alone. Source: RFC 7617."""
    user, _, password = login.partition(b":")
    return f"Basic {b64encode(user + b':' + password).decode()}"


def cause_of(error: BaseException) -> BaseException:
    """Return the error of the socket, of TLS or of `http.client` that urllib3 has wrapped, or else `error`."""
    if not isinstance(error, HTTPError) or isinstance(error, ValueError):
        return error
    wrapped = next((each for each in error.args if isinstance(each, Exception)), error.__cause__)
    return cause_of(wrapped) if wrapped else error

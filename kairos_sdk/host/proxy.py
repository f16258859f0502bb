"""Decides which requests go through an HTTP proxy, for Kairos itself and for its child processes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

__all__ = ["proxy_for"]

PROXY_CA = "KAIROS_PROXY_CA"
"""The variable with the certificates (PEM) of a proxy that inspects TLS. They are trusted besides the system's."""

_NAMES = ("localhost", ".svc", ".cluster.local")
_PRIVATE = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "::1/128", "fc00::/7")
"""Loopback and private ranges. They contain the default networks of the VPN, of pods and of Services."""


def proxy_for(url: str) -> str | None:
    """Return the URL of the proxy for a request, or None to connect directly. Raises ValueError for an invalid `url`.

    HTTPS_PROXY, HTTP_PROXY and NO_PROXY decide, or else the settings of macOS and Windows. Private addresses and the
    cluster's names are always reached directly. The result may contain a password, so never show it.
    """
    from urllib.request import getproxies, proxy_bypass  # noqa: PLC0415 - an idle agent loads no HTTP client

    parts = urlsplit(url)
    host = parts.hostname or ""
    proxies = getproxies()
    proxy = proxies.get(parts.scheme)
    if not proxy or any(f".{host}".endswith(f".{name.lstrip('.')}") for name in _NAMES):
        return None
    if _is_in_networks(host, (*_PRIVATE, *proxies.get("no", "").split(","))):
        return None
    if proxy_bypass(parts.netloc.rpartition("@")[2]):
        return None
    return proxy if ":/" in proxy else f"http://{proxy}"


def _is_in_networks(host: str, entries: Iterable[str]) -> bool:
    """Unlike Go and curl, Python does not understand networks in NO_PROXY."""
    for entry in entries:
        with suppress(ValueError):
            if ip_address(host) in ip_network(entry.strip(), strict=False):
                return True
    return False


def proxy_variables(given: Mapping[str, str], inherited: Mapping[str, str], direct: Iterable[str]) -> dict[str, str]:
    """Return the HTTP proxy environment variables for a process, in upper and lower case; empty without a proxy.

    A variable in `given`, even an empty one, overrides the one in `inherited`. NO_PROXY is extended with the private
    ranges and with `direct` (addresses, networks and domains).
    """

    def value(name: str) -> str:
        source = given if name in given or name.lower() in given else inherited
        return source.get(name) or source.get(name.lower(), "")

    variables = {name: value(name) for name in ("HTTP_PROXY", "HTTPS_PROXY") if value(name)}
    if not variables:
        return {}
    entries = (*value("NO_PROXY").split(","), *_NAMES, *_PRIVATE, *direct)
    variables["NO_PROXY"] = ",".join(dict.fromkeys(filter(None, map(str.strip, entries))))
    return variables | {name.lower(): text for name, text in variables.items()}

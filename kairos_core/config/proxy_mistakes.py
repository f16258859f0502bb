"""Finds the values of `p2p.proxy` that cannot work."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_network

from kairos_core.config.sections import CloudConfig, Proxy


def proxy_mistakes(config: CloudConfig) -> Iterator[str]:
    """Yield a sentence for each mistake in `p2p.proxy`. None of them quotes a URL."""
    if config.p2p is not None:
        yield from _url(config.p2p.proxy)
        for entry in config.p2p.proxy.no_proxy:
            if problem := _exception_problem(entry):
                yield f"p2p.proxy.no_proxy: {entry[:64]!r} {problem}."


def _url(proxy: Proxy) -> Iterator[str]:
    if proxy.url is None:
        return
    login, _, address = proxy.url.get_secret_value().removeprefix("http://").rpartition("@")
    port = re.search(r":(\d+)/?$", address)
    if port and not 0 < int(port[1]) < 2**16:
        yield "p2p.proxy.url has a port that does not exist. Write one from 1 to 65535."
    if re.fullmatch(r"'.+'", login.partition(":")[2]):
        yield "p2p.proxy.url has quotes around its password, and they are sent as a part of it. Remove them."


def _exception_problem(entry: str) -> str:
    """Say why an entry of NO_PROXY cannot work, or return "". Source: golang.org/x/net/http/httpproxy."""
    if entry == "*":
        return "turns the proxy off for Kubernetes, but not for the agent. To use no proxy, remove p2p.proxy.url"
    if "*" in entry or re.fullmatch(r"[\d.]+(\.|-[\d.]+)", entry):
        return "matches nothing. Write a domain like .corp.example, or a network like 203.0.113.0/24"
    if "/" in entry and not _is_network(entry):
        return "is not a network like 203.0.113.0/24. Write one, or a name without a path"
    return ""


def _is_network(text: str) -> bool:
    try:
        ip_network(text, strict=False)
    except ValueError:
        return False
    return text.partition("/")[2].isdigit()  # Go does not know 203.0.113.0/255.255.255.0

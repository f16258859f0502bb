"""Warnings about the HTTP proxy: values that cannot work, and a password that k3s would show to others."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_network

from kairos_core.config.sections import CloudConfig, Proxy

_PASSWORD = re.compile(r"(?:\w+://)?+[^:@]*+:.+@")
_NO_HELM = re.compile(r"--disable-helm-controller(?!=(false|0))")
_COPIED_INTO_JOBS = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")
"""The variables of a k3s server that each Job for Helm gets, in both cases. Source: helm-controller, `setProxyEnv`."""


def proxy_warnings(config: CloudConfig) -> Iterator[str]:
    """Yield the warnings about `p2p.proxy` and the proxy in `k3s.env`. None of them quotes a URL."""
    if config.p2p is not None:
        yield from _url(config.p2p.proxy)
        for entry in config.p2p.proxy.no_proxy:
            if problem := _exception_problem(entry):
                yield f"p2p.proxy.no_proxy: {entry[:64]!r} {problem}."
    if exposed := _passwords_in_jobs(config):
        yield (
            f"{', '.join(exposed)}: k3s copies the proxy's password into its Jobs for Helm, so anybody who may read "
            "Pods or Jobs in kube-system can read it. To prevent that, set HTTP_PROXY and HTTPS_PROXY in k3s.env to "
            "the URL without the login, and CONTAINERD_HTTP_PROXY and CONTAINERD_HTTPS_PROXY to the URL with it."
        )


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


def _passwords_in_jobs(config: CloudConfig) -> list[str]:
    """Return the settings from which a password would get into the Jobs of a k3s server."""
    p2p = config.p2p
    k3s = config.k3s
    if p2p is None and not k3s.enabled:
        return []
    if p2p is not None and (p2p.plugins.engine not in (None, "k3s") or (p2p.role and not p2p.role.is_master)):
        return []
    is_ignored = k3s.enabled is False
    if is_ignored and config.k3s_agent.enabled is False:
        return []
    if not is_ignored and any(map(_NO_HELM.search, k3s.args)):
        return []
    own = {} if is_ignored else k3s.env
    found = [f"k3s.env.{name}" for name in own if name.upper() in _COPIED_INTO_JOBS and _PASSWORD.match(own[name])]
    is_overridden = {"HTTP_PROXY", "HTTPS_PROXY"} <= set(map(str.upper, own)) or (k3s.replace_env and not is_ignored)
    if p2p is not None and p2p.proxy.url and not is_overridden and _PASSWORD.match(p2p.proxy.url.get_secret_value()):
        found.append("p2p.proxy.url")
    return found

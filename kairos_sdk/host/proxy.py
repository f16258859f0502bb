"""Builds the HTTP proxy variables for a child process, so that traffic inside the cluster bypasses the proxy."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

_NAMES = ("localhost", ".svc", ".cluster.local")
_PRIVATE = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "::1/128", "fc00::/7")
"""Loopback and private ranges. They contain the default networks of the VPN, of pods and of Services."""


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

"""Shell commands with which BusyBox pods serve their node's name, and check what they can reach. No I/O.

A probe is a command that succeeds if its check passes. One script runs all probes of a pod at the same time.
"""

from __future__ import annotations

from collections.abc import Mapping
from shlex import quote
from typing import Any

REQUEST_TIMEOUT = 3
"""Seconds that a pod waits for one response."""


_WGET = f"timeout {REQUEST_TIMEOUT} wget -Y off -qO-"


def server_container(image: str, port: int) -> dict[str, Any]:
    """Return a container that serves the pages for the probes, from /www. The large one fills several packets."""
    pages = "mkdir -p /www; echo $NODE >/www/small; { seq 2000; echo $NODE; } >/www/index.html; echo served >/www/mark"
    return {
        "name": "web",
        "image": image,
        "command": ["sh", "-c", f"{pages}; trap exit TERM; httpd -f -p {port} -h /www & wait $!"],
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
    }


def fetch_command(address: str, *, is_large: bool = True) -> str:
    """Return a command that prints the node whose server answers at HOST or HOST:PORT."""
    url = f"http://{address}/" if is_large else f"http://{address}/small"
    return f"{_WGET} {quote(url)} | tail -n 1"


def page_probe(address: str, node: str = "", *, is_large: bool = True) -> str:
    """Return a probe that passes if the server on `node` answers at an address. Without a node, any server may."""
    answer = f'"$({fetch_command(address, is_large=is_large)})"'
    return f"[ {answer} = {quote(node)} ]" if node else f"[ -n {answer} ]"


def dns_probe(service: str, address: str) -> str:
    """Return a probe that passes if the name of a Service in the pod's namespace resolves to an IP address."""
    domain = r"$(sed -n 's/^search \([^ ]*\).*/\1/p' /etc/resolv.conf)"  # it need not end in cluster.local
    record = "aaaa" if ":" in address else "a"
    return f"timeout {REQUEST_TIMEOUT} nslookup -type={record} {quote(service)}.{domain} | grep -qFw {quote(address)}"


def ingress_probe(address: str, host: str) -> str:
    """Return a probe that passes if a request for `host` at an address reaches a server, or is redirected to HTTPS."""
    request = f"{_WGET} -S --header {quote(f'Host: {host}')} {quote(f'http://{address}/mark')}"
    return f"{request} 2>&1 | grep -qi -e '^served$' -e {quote(f'^ *location: https://{host}')}"


def script_of[K](probes: Mapping[K, str]) -> str:
    """Return a script for BusyBox' `sh -c` that runs the probes.

    It does not wait for a probe that outlives its `timeout`, because AppArmor may deny the signal (containerd#12886).
    Such a probe must hold none of the script's output streams, or the container runtime would wait for it.
    """
    jobs = "".join(f"{probe} && echo {number} &\n" for number, probe in enumerate(probes.values()))
    return f"(exec 2>/dev/null\n{jobs}) | while read -t {REQUEST_TIMEOUT + 1} number; do echo $number; done"


def read_results[K](probes: Mapping[K, str], output: str) -> dict[K, bool]:
    """Return whether each probe has passed, given the standard output of their script."""
    passed = set(output.split())
    return {key: str(number) in passed for number, key in enumerate(probes)}

"""Suggests a fix when this server's address differs from the one registered in etcd. No I/O.

etcd stores the address of each member, and k3s never updates it at startup. A server with a new address logs "this
server is a not a member of the etcd cluster" and waits forever, even if it is the only server.
Source: k3s-io/k3s pkg/etcd/etcd.go (Test, Reset), issues 4296, 5651, 6524, 10362.
"""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from kairos_core import keep_old_names
from kairos_engine_k3s.launch import Launch
from kairos_sdk.service.arguments import argument_value

keep_old_names(__name__)

_NOT_A_MEMBER = re.compile(r"not a member of the etcd cluster\. Found \[(.*)\], expect: (\S+=\S+)")
_PAGE = "docs/how-to/lost-master.md"


def address_change_advice(complaint: str, launch: Launch) -> str:
    """Return advice if etcd still has this node's old address, otherwise "". The advice must fit in 256 characters."""
    match = _NOT_A_MEMBER.search(complaint)
    if match is None:
        return ""
    members = dict(member.partition("=")[::2] for member in match[1].split())
    name, _, url = match[2].partition("=")
    old, now = _host(members.get(name, "")), _host(url)
    what = f"etcd knows this master by its old address {old}, and now it has {now}. Give it the old one again, or "
    if not old:
        return f"this machine is no longer a member of the etcd cluster on its disk: see {_PAGE}"
    if len(members) > 1:
        node = argument_value(launch.effective, "node-name") or name.rpartition("-")[0]  # without etcd's random suffix
        return f"{what}rejoin it: first, on another master, k3s kubectl delete node {node}; then see {_PAGE}"
    return f"{what}run: kairos restore"  # a reset by hand would lack the tokens in the service's environment


def _host(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""

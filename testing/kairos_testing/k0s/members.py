"""`k0s etcd member-list` and `k0s etcd leave`, which identify etcd members by peer address.

k0s names a member after its host. The fake uses the node name, since all test machines may share one host. The address
is that of the member's API server. Source of the order of checks and the messages: k0sproject/k0s, cmd/etcd.
"""

from __future__ import annotations

import json
import sys
from typing import Any
from urllib.parse import urlsplit

from kairos_testing.k0s.flags import K0sOptions, K0sUsageError
from kairos_testing.k0s.places import K0sPlaces, Refused, read_config
from kairos_testing.k3s.kubeconfig import Administrator

_PATH = "/stand-in/members"


def etcd(options: K0sOptions) -> int:
    """Run `k0s etcd`: list the etcd members, or remove one. Raises Refused."""
    places = K0sPlaces.of(options)
    storage = read_config(places, options).get("storage", {})
    if storage.get("type", "etcd") != "etcd":
        raise Refused(f"wrong storage type: {storage['type']}")
    hosts = {name: urlsplit(url).netloc.rpartition(":")[0] for name, url in _members(places).items()}
    members = {name: f"https://{host}:2380" for name, host in hosts.items()}
    if options.words == ["member-list"] and "peer-address" not in options.given:
        print(json.dumps({"members": members}))
    elif options.words == ["leave"]:
        address = options.value("peer-address") or storage.get("etcd", {}).get("peerAddress", "")
        host = f"[{address}]" if ":" in address else address
        url = f"https://{host}:2380"
        leaving = [name for name, peer in members.items() if peer == url]
        if not leaving:
            raise Refused(f"peer not found: {url}")
        _members(places, "DELETE", {"name": leaving[0]})
        print(f"Successfully deleted peerID={leaving[0]}", file=sys.stderr)
    else:
        raise K0sUsageError(f'unknown command "{" ".join(options.words)}" for "k0s etcd"')
    return 0


def _members(places: K0sPlaces, method: str = "GET", body: dict[str, str] | None = None) -> dict[str, str]:
    """Send a request to this machine's controller. Raises Refused."""
    file = places.pki / "admin.conf"
    if not file.exists():
        raise Refused(f"can't list etcd cluster members: open {file}: no such file or directory")
    try:
        status, text = Administrator.read(file).ask(method, _PATH, body)
    except OSError as error:
        raise Refused(f"can't list etcd cluster members: context deadline exceeded: {error}") from None
    if status != 200:
        raise Refused(f"can't list etcd cluster members: {text.strip()}")
    answer: Any = json.loads(text)
    return dict(answer)

"""Shares or opens a secret with the code on PYTHONPATH, which is that of a release. Reads and prints JSON.

The request has the `token`, the node's `seed`, the ledger's `entries`, and `now`. With `recipients` the node shares
`text`. The answer has its `entries`, the text that it `opened` from `author`, and whether `asked` `is_recipient`.
"""

import json
import os
import sys
from random import Random

from kairos_core.cluster.view import NodeEntry, View
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import parse_token
from kairos_core.gossip.state_machine import Gossip
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import PeerId
from kairos_core.node import sealed_secrets
from kairos_core.node.network_time import NetworkTime
from kairos_core.node.replica import Replica


def main() -> None:
    assert not hasattr(sealed_secrets, "PARTS"), "this is not the code of the release"
    request = json.load(sys.stdin)
    keyring = Keyring(parse_token(request["token"]))
    identity = Identity(bytes.fromhex(request["seed"]))
    replica = Replica(Gossip(identity, keyring, Ledger(keyring.network), Random(1)), NetworkTime())
    replica.tick(1.0, request["now"])
    assert replica.restore([bytes.fromhex(raw) for raw in request["entries"]]) == 0
    vault = sealed_secrets.SealedSecrets(replica, os.urandom)
    cluster = request["cluster"]
    if "recipients" in request:
        keys = {PeerId.parse(peer): bytes.fromhex(key) for peer, key in request["recipients"].items()}
        nodes = {peer: NodeEntry(peer, seal_key=key) for peer, key in keys.items()}
        vault.share(cluster, "worker-token", request["text"], nodes, View(replica.me, nodes=nodes))
    author = PeerId.parse(request["author"])
    answer = {
        "entries": [entry.raw.hex() for entry in replica.entries("secrets")],
        "opened": vault.open(cluster, "worker-token", [author]),
        "is_recipient": vault.is_recipient(cluster, "worker-token", author, PeerId.parse(request["asked"])),
    }
    json.dump(answer, sys.stdout)


if __name__ == "__main__":
    main()

"""`k3s token rotate`: asks a running server to change its token. Follows k3s-io/k3s pkg/cli/token/token.go."""

from __future__ import annotations

import time
from collections.abc import Mapping

from kairos_testing.k3s.access import Access, JoinRefusal, Unreachable
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.node import Places

PROPAGATION = 1.0
"""Seconds that k3s waits for the new token to reach the other etcd members, which cannot start without it."""

_WARNING = (
    "WARNING: Recommended to keep a record of the old token. If restoring from a snapshot, you must use the token "
    "associated with that snapshot."
)


def rotate(options: Options, environment: Mapping[str, str]) -> None:
    """Request a token rotation with the old token (default: the local server's token). Raises Fatal, OSError."""
    print(_WARNING)
    saved = Places.of(options, environment).root / "var/lib/rancher/k3s/server/token"  # k3s ignores --data-dir here
    token = options.value("token") or saved.read_text().strip()
    try:
        access = Access.validated(options.value("server", "https://127.0.0.1:6443"), token, "server")
        access.ask("PUT", "/v1-k3s/token", {"newToken": options.value("new-token")})
    except (JoinRefusal, Unreachable) as error:
        raise Fatal(f"Error: {error}") from None
    time.sleep(PROPAGATION)
    print("Token rotated, restart k3s nodes with new token")

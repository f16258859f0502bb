"""Reaches a program of Kubernetes that listens on only one of this machine's loopback addresses.

k3s binds etcd and the kubelet's health check to ::1 if IPv6 comes first in the cluster's ranges.
"""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable

_NO_LISTENER = (errno.ECONNREFUSED, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENETUNREACH)
"""The errors of a closed port, and of a machine without IPv6."""


async def on_loopback[Result](request: Callable[[str], Awaitable[Result]]) -> Result:
    """Make a request to 127.0.0.1, and to ::1 if nothing listens there. Raises the errors of the request."""
    try:
        return await request("127.0.0.1")
    except ConnectionRefusedError as refusal:
        try:
            return await request("::1")
        except OSError as error:
            if error.errno in _NO_LISTENER:
                raise refusal from None
            raise

"""Finds the login for a download server in the user's `~/.netrc`, the file that curl, git and pip read."""

from __future__ import annotations

import logging
import netrc
import os

LOGIN_ADVICE = "Put the server's login into ~/.netrc, as: machine HOST login USER password PASSWORD"

_log = logging.getLogger(__name__)


def login_for(host: str) -> str | None:
    """Return `user:password` for a host. The entry `default` is ignored, because every server would get it."""
    file = os.environ.get("NETRC") or os.path.expanduser("~/.netrc")
    try:
        entries = netrc.netrc(file).hosts
    except FileNotFoundError:
        return None
    except OSError, ValueError, netrc.NetrcParseError:  # the error's text may quote a password
        _log.warning("%s is ignored, because it is unreadable or invalid", file)
        return None
    for name, (user, _, password) in entries.items():
        if name.lower() == host.strip("[]") and name != "default":
            return f"{user}:{password}"
    return None

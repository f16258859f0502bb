"""Logs in to a download server with the user's `~/.netrc`, the file that curl, git and pip read."""

from __future__ import annotations

import logging
import netrc
import os
from base64 import b64encode
from typing import Any
from urllib.parse import urlsplit
from urllib.request import BaseHandler, Request

LOGIN_ADVICE = "Put the server's login into ~/.netrc, as: machine HOST login USER password PASSWORD"

_log = logging.getLogger(__name__)


class NetrcHandler(BaseHandler):
    """Repeats a refused request once, with the login for its host.

    The first request has none, so an outdated entry for github.com does not break a public download. Some servers hide
    private files behind 403 or 404. A redirect never takes the login along.
    """

    def http_error_401(self, req: Request, fp: Any, *_: object) -> Any:
        host = urlsplit(req.full_url).hostname or ""
        # Anybody on the path can redirect plain HTTP, and would then read the login for a host of their choice.
        may_be_diverted = req.type == "http" and req.unverifiable and host != req.origin_req_host
        if may_be_diverted or req.has_header("Authorization"):
            return None
        login = _login_for(host)
        if login is None:
            return None
        fp.close()
        # `req` cannot be sent again, because the handler of proxies has changed it.
        again = Request(req.full_url, headers=req.headers, origin_req_host=req.origin_req_host)  # noqa: S310
        again.add_unredirected_header("Authorization", f"Basic {b64encode(login.encode()).decode()}")
        if hasattr(req, "redirect_dict"):  # urllib's count, which ends a loop of redirects
            vars(again)["redirect_dict"] = req.redirect_dict
        return self.parent.open(again, timeout=req.timeout)

    http_error_403 = http_error_401
    http_error_404 = http_error_401


def _login_for(host: str) -> str | None:
    """Return `user:password` for a host. The entry `default` is ignored, because every server would get it."""
    file = os.environ.get("NETRC") or os.path.expanduser("~/.netrc")
    try:
        entries = netrc.netrc(file).hosts
    except FileNotFoundError:
        return None
    except (OSError, ValueError, netrc.NetrcParseError):  # the error's text may quote a password
        _log.warning("%s is ignored, because it is unreadable or invalid", file)
        return None
    for name, (user, _, password) in entries.items():
        if name.lower() == host and name != "default":
            return f"{user}:{password}"
    return None

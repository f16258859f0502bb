"""Puts `p2p.proxy` into the agent's environment, where its plugins, its programs and Kubernetes find the proxy."""

from __future__ import annotations

import json
import os

from kairos_core.config.sections import P2P
from kairos_sdk.host.proxy import PROXY_CA

_REPLACED = "KAIROS_BEFORE_PROXY"
"""The variable with the values that the setting has replaced, as JSON."""


def proxy_environment(p2p: P2P, no_proxy: str = "") -> dict[str, str]:
    """Return the variables for `p2p.proxy`. They may contain a password. `no_proxy` has further exceptions."""
    proxy = p2p.proxy
    variables = {}
    if proxy.url is not None:
        variables = dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), proxy.url.get_secret_value())
    if proxy.url is not None or proxy.no_proxy:
        variables["NO_PROXY"] = ",".join(filter(None, (no_proxy, *proxy.no_proxy, str(p2p.vpn_subnet or ""))))
    variables |= {name.lower(): value for name, value in variables.items()}
    return variables | ({PROXY_CA: proxy.ca} if proxy.ca else {})


def use_proxy(p2p: P2P) -> None:
    """Set the variables for `p2p.proxy` in this process. They override those of agent.env, except for `NO_PROXY`."""
    restore_environment()
    if variables := proxy_environment(p2p, os.environ.get("NO_PROXY") or os.environ.get("no_proxy", "")):
        os.environ[_REPLACED] = json.dumps({name: os.environ.get(name) for name in variables})
        os.environ.update(variables)


def restore_environment() -> None:
    """Undo `use_proxy`. Otherwise an agent that restarts in place would keep a proxy whose setting was removed."""
    for name, value in json.loads(os.environ.pop(_REPLACED, "{}")).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value

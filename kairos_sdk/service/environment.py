r"""The environment of a service: the format of its file, and the HTTP proxy that it inherits from the agent.

In the file, which systemd, a shell and Kairos all read the same way, values are double-quoted, with `\ " $ and the
backquote escaped by a backslash. POSIX shell quoting (2.2.3) and EnvironmentFile= in systemd.exec(5) both accept this.

Go programs read HTTP_PROXY, HTTPS_PROXY and NO_PROXY, or else their lower-case forms. A network in NO_PROXY applies
only to URLs with a literal address: a registry that is called by name uses the proxy, whatever its address. Source:
golang.org/x/net/http/httpproxy.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from kairos_core.host.netlink import interface_addresses
from kairos_core.model import Attachment
from kairos_core.settings import SecretStr
from kairos_sdk.host.proxy import proxy_variables
from kairos_sdk.service.definition import MARK, Service

__all__ = ["node_networks"]

_LOGIN = re.compile(r"^(\w+://)?+.*@")
_SPECIAL = re.compile(r'([\\"$`])')
_ENTRY = re.compile(r'^([A-Za-z_][A-Za-z0-9_]*)="((?:[^\\"]|\\.)*)"$', re.MULTILINE | re.DOTALL)


def format_environment(environment: Mapping[str, SecretStr]) -> str:
    """Return the text of an environment file. It contains secrets in clear text, so its mode must be 0600."""
    lines = [MARK]
    for name, secret in environment.items():
        quoted = _SPECIAL.sub(r"\\\1", secret.get_secret_value())
        lines.append(f'{name}="{quoted}"')
    return "\n".join(lines) + "\n"


def parse_environment(text: str) -> dict[str, str]:
    """Parse the output of `format_environment`."""
    return {name: re.sub(r"\\(.)", r"\1", value, flags=re.DOTALL) for name, value in _ENTRY.findall(text)}


def environment_with_proxy(service: Service, inherited: Mapping[str, str]) -> Mapping[str, SecretStr]:
    """Return the environment of a service with its proxy variables; `inherited` is the agent's environment."""
    if service.no_proxy is None:
        return service.environment
    given = {name: secret.get_secret_value() for name, secret in service.environment.items()}
    added = proxy_variables(given, inherited, service.no_proxy)
    if service.login_prefix:
        added |= _login_apart(added, given, service.login_prefix)
    return {**service.environment, **{name: SecretStr(text) for name, text in added.items()}}


def _login_apart(added: Mapping[str, str], given: Collection[str], prefix: str) -> dict[str, str]:
    """Return the inherited variables without their login, and with it under the prefix. What the user gives stays."""
    own = set(map(str.upper, given))
    changed = {}
    for name, url in added.items():
        plain = _LOGIN.sub(r"\1", url)
        if plain != url and name.upper() not in own:
            changed[name] = plain
            if prefix + name.upper() not in own:
                changed[prefix + name] = url
    return changed


def node_networks(attachment: Attachment) -> tuple[str, ...]:
    """Return the node's subnet and the elastic IP, which Kubernetes must reach without a proxy (`Service.no_proxy`)."""
    subnets = (str(each.own.network) for each in interface_addresses() if str(each.own.ip) == attachment.node_ip)
    return tuple(filter(None, (next(subnets, attachment.node_ip), attachment.endpoint)))

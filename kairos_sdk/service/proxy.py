"""Passes the agent's HTTP proxy on to Kubernetes, and keeps the cluster's own traffic away from that proxy.

Go programs read HTTP_PROXY, HTTPS_PROXY and NO_PROXY, or else their lower-case forms. A network in NO_PROXY applies
only to URLs with a literal address: a registry that is called by name uses the proxy, whatever its address. Source:
golang.org/x/net/http/httpproxy.
"""

from __future__ import annotations

from collections.abc import Mapping

from kairos_core.host.netlink import interface_addresses
from kairos_core.model import Attachment
from kairos_core.settings import SecretStr
from kairos_sdk.host.proxy import proxy_variables
from kairos_sdk.service.definition import Service

__all__ = ["node_networks"]


def environment_with_proxy(service: Service, inherited: Mapping[str, str]) -> Mapping[str, SecretStr]:
    """Return the environment of a service with its proxy variables; `inherited` is the agent's environment."""
    if service.no_proxy is None:
        return service.environment
    given = {name: secret.get_secret_value() for name, secret in service.environment.items()}
    added = proxy_variables(given, inherited, service.no_proxy)
    return {**service.environment, **{name: SecretStr(text) for name, text in added.items()}}


def node_networks(attachment: Attachment) -> tuple[str, ...]:
    """Return the node's subnet and the elastic IP, which Kubernetes must reach without a proxy (`Service.no_proxy`)."""
    subnets = (str(each.own.network) for each in interface_addresses() if str(each.own.ip) == attachment.node_ip)
    return tuple(filter(None, (next(subnets, attachment.node_ip), attachment.endpoint)))

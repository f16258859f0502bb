"""Builds a new kubeconfig from the server address, the CA and the embedded credentials in another machine's kubeconfig.

Nothing else is copied, because a kubeconfig can make kubectl run a program (`exec`, `auth-provider`), send a local
file (`tokenFile`), or use a proxy. Source: kubernetes.io, "Organizing Cluster Access Using kubeconfig Files".
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Any
from urllib.parse import SplitResult, urlsplit

import yaml

from kairos_core.errors import ConfigError, EngineError
from kairos_core.model import API_PORT
from kairos_core.yaml.verbatim import dump_yaml

MAX_KUBECONFIG = 256 * 1024
"""Maximum characters in an engine's kubeconfig; k3s writes 3,000. Malicious YAML could take minutes to parse."""

SECTIONS = {"clusters": "cluster", "users": "user", "contexts": "context"}
"""The lists of a kubeconfig, with the key of the body in each of their records."""

_SERVER = re.compile(r"https://([\w.-]{1,253}|\[[0-9a-fA-F:.]{2,45}\])(:\d{1,5})?(/[\w./~-]{0,256})?", re.ASCII)
"""The URL of an API server. It has no login, and no character that a terminal would interpret."""

_NAME = re.compile(r"[!-~]{1,253}")
"""A context's name that is safe to print."""

_TOKEN = re.compile(r"[!-~]+")
"""A bearer token that is safe in an HTTP header, and on a terminal."""


class NotAKubeconfig(Exception):
    """The text is not a valid kubeconfig. The message gives the reason but never quotes the text, which is secret."""


@contextmanager
def of_the_engine() -> Iterator[None]:
    """Convert NotAKubeconfig to an EngineError, for a kubeconfig that came from the engine."""
    try:
        yield
    except NotAKubeconfig as reason:
        raise EngineError(
            f"the Kubernetes engine's output is not a kubeconfig: {reason}. Check the file that the engine wrote on "
            "the master."
        ) from None


@contextmanager
def yaml_errors() -> Iterator[None]:
    """Convert PyYAML's errors to NotAKubeconfig. Their own text quotes the line, which may contain a private key."""
    try:
        yield
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        place = f" (line {mark.line + 1}, column {mark.column + 1})" if mark else ""
        raise NotAKubeconfig(f"it is not YAML{place}") from None
    except yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError:  # `!!bool x` is a KeyError
        raise NotAKubeconfig("it is not YAML") from None


class _Loader(yaml.SafeLoader):
    """A YAML loader that reads scalars as strings, except null, booleans and integers. So 12:30:45 is not a number."""

    yaml_implicit_resolvers = {}  # noqa: RUF012 - a class attribute of PyYAML


_Loader.add_implicit_resolver("tag:yaml.org,2002:null", re.compile(r"^(?:null|~|)$"), ["n", "~", ""])
_Loader.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile(r"^(?:true|false)$"), ["t", "f"])
_Loader.add_implicit_resolver("tag:yaml.org,2002:int", re.compile(r"^(?:0|-?[1-9][0-9]*)$"), list("-0123456789"))


def server_address(endpoint: str | None, vpn: str | None, lan: str | None, port: int = API_PORT) -> str:
    """Return the control plane's URL. The host is the elastic IP, or else the VPN address, or else the LAN address.

    Raises EngineError when the master has none of them.
    """
    host = endpoint or vpn or lan
    if not host:
        raise EngineError(
            "the master has no address that other machines can reach: no elastic IP, VPN or LAN address. "
            "Check that its network is up with `kairos status` on the master."
        )
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def rewrite_kubeconfig(text: str, server: str, name: str, *, masters: Collection[str] = ()) -> str:
    """Build a kubeconfig for `server` from a master's. Its only context, cluster and user are called `name`.

    Only a loopback address or one of the hosts in `masters` is replaced: any other is the administrator's choice, such
    as an external load balancer. `server` is an https URL; if it has no port, the original port is kept. Raises
    EngineError if `text` is not a kubeconfig with an embedded CA and credentials (the message never quotes it,
    since it is secret), and ConfigError if `server` or `name` is invalid.
    """
    target = _target(server)
    if not name:
        raise ConfigError("the cluster name for the kubeconfig is empty. Pass the network id as the name.")
    with of_the_engine():
        cluster, user = _current_entries(parse(text))
        return _build(name, _redirected(cluster.get("server"), target, masters), cluster, user)


def rebuild_kubeconfig(text: str) -> str:
    """Build a kubeconfig from an agent's, with the same server and name. Raises EngineError.

    The agent may be on another machine, so its kubeconfig is not trusted.
    """
    with of_the_engine():
        config = parse(text)
        cluster, user = _current_entries(config)
        name = _current_context(config).get("name", "")
        return _build(name if _NAME.fullmatch(name) else "kairos", cluster.get("server"), cluster, user)


def _build(name: str, server: object, cluster: dict[str, Any], user: dict[str, Any]) -> str:
    if not isinstance(server, str) or not _SERVER.fullmatch(server):
        raise NotAKubeconfig("the server of its cluster is not an https URL without a login")
    authority = _embedded(cluster, "certificate-authority-data")
    config = {
        "apiVersion": "v1",
        "clusters": [{"cluster": {"certificate-authority-data": authority, "server": server}, "name": name}],
        "contexts": [{"context": {"cluster": name, "user": name}, "name": name}],
        "current-context": name,
        "kind": "Config",
        "preferences": {},
        "users": [{"name": name, "user": _credentials(user)}],
    }
    return format_yaml(config)


def _credentials(user: dict[str, Any]) -> dict[str, str]:
    """Return a user's certificate and key or, if it has neither, its bearer token. Raises NotAKubeconfig."""
    keys = ("client-certificate-data", "client-key-data")
    token = user.get("token")
    if not token or any(user.get(key) for key in keys):
        return {key: _embedded(user, key) for key in keys}
    if not isinstance(token, str) or not _TOKEN.fullmatch(token):
        raise NotAKubeconfig("its token is not a string of printable ASCII characters without spaces")
    return {"token": token}


def _embedded(entry: dict[str, Any], key: str) -> str:
    """Return a certificate or key of a cluster or user, in base64. Raises NotAKubeconfig."""
    value = entry.get(key)
    with suppress(ValueError):
        if isinstance(value, str) and (data := b64decode("".join(value.split()), validate=True)):
            return b64encode(data).decode()
    raise NotAKubeconfig(f"it has no valid {key}, and Kairos accepts only embedded certificates and tokens")


def format_yaml(config: dict[str, Any]) -> str:
    """Format a document as YAML. Non-ASCII characters are escaped only if they would not parse back correctly."""
    text = dump_yaml(config, allow_unicode=True, width=4096)
    if text.isascii() or yaml.safe_load(text) == config:
        return text
    return dump_yaml(config, width=4096)  # PyYAML would read an unescaped U+0085 as a newline


def _target(server: str) -> SplitResult:
    try:
        target = urlsplit(server)
        usable = target.scheme == "https" and bool(target.hostname) and target.port != 0
    except ValueError:
        usable = False
    if not usable or target.path.strip("/") or target.query or target.username:
        raise ConfigError(f"{server!r} is not the address of an API server: write https://HOST:{API_PORT}.")
    return target


def parse(text: str) -> dict[str, Any]:
    """Read a kubeconfig. Raises NotAKubeconfig."""
    if len(text) > MAX_KUBECONFIG:
        raise NotAKubeconfig(f"it has {len(text)} characters, more than {MAX_KUBECONFIG}")
    with yaml_errors():
        config = yaml.load(text, _Loader)  # noqa: S506 - a safe loader
    if not isinstance(config, dict):
        raise NotAKubeconfig("it is not a mapping")
    if config.get("kind") != "Config":
        raise NotAKubeconfig("it does not say 'kind: Config'")
    return config


def records_of(config: dict[str, Any], section: str, body: str) -> list[dict[str, Any]]:
    """Return a kubeconfig's list of clusters, users or contexts, after checking its format. Raises NotAKubeconfig."""
    records = config.get(section) or []
    if not isinstance(records, list):
        raise NotAKubeconfig(f"its {section} are not a list")
    for record in records:
        named = isinstance(record, dict) and isinstance(record.get("name"), str)
        if not named or not isinstance(record.get(body), dict):
            raise NotAKubeconfig(f"an entry of its {section} has no name or no {body}")
    return records


def _redirected(server: object, target: SplitResult, masters: Collection[str]) -> str:
    if not isinstance(server, str):
        raise NotAKubeconfig("a cluster has no server")
    try:
        current = urlsplit(server)
        port = target.port or current.port
        host = current.hostname or ""
    except ValueError:
        raise NotAKubeconfig("the server of a cluster is not a URL") from None
    if not _is_loopback(host) and host not in masters:
        return server
    bracketed = f"[{target.hostname}]" if ":" in (target.hostname or "") else target.hostname
    return f"https://{bracketed}:{port}" if port else f"https://{bracketed}"


def _is_loopback(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified


def _current_context(config: dict[str, Any]) -> dict[str, Any]:
    """Return the record of the current context, by default the first; an empty one if there is none."""
    return _record_named(records_of(config, "contexts", "context"), config.get("current-context"))


def _current_entries(config: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the cluster and the user of the current context, by default the first of each."""
    require_cluster(config)
    context = _current_context(config).get("context", {})
    cluster = _record_named(records_of(config, "clusters", "cluster"), context.get("cluster"))
    user = _record_named(records_of(config, "users", "user"), context.get("user"))
    return cluster["cluster"], user.get("user", {})


def _record_named(records: list[dict[str, Any]], name: object) -> dict[str, Any]:
    first = records[0] if records else {}
    return next((each for each in records if each["name"] == name), first)


def require_cluster(config: dict[str, Any]) -> None:
    """Raise NotAKubeconfig if a kubeconfig has no cluster."""
    if not records_of(config, "clusters", "cluster"):
        raise NotAKubeconfig("it names no cluster")

"""The types of single configuration values, with their validators.

The message of a validator continues the sentence "FILE, line N: PATH: …".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from hashlib import sha256
from ipaddress import IPv4Network, ip_address
from typing import Annotated, Any, Literal, TypeAlias

from kairos_core.config.hostname import render_hostname
from kairos_core.crypto.token import compact, parse_token
from kairos_core.errors import ConfigError
from kairos_core.model import Address, PeerId, Role
from kairos_core.net.port_ranges import PortRanges
from kairos_core.settings import After, Before, SecretStr, Shown

DEFAULT_TUNNEL = "kairos0"

_NETWORK_ID = re.compile(r"[a-z0-9.-]{1,32}")
_MAX_NETWORK_ID = 1000
"""Maximum length of a cluster name. Catches a whole file that was pasted by mistake."""

_INTERFACE = re.compile(r"[^\s/:%]{1,15}")  # IFNAMSIZ - 1, see netdevice(7) and dev_valid_name() in Linux
_PROXY_URL = re.compile(r"http://(?:[\w%.~!$&'()*+,;=:-]+@)?(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::\d{1,5})?/?", re.ASCII)
_BAD_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_LOG_LEVELS = {  # zap's names, which upstream Kairos accepts, and Python's
    "debug": "debug", "info": "info", "warn": "warning", "warning": "warning", "error": "error",
    "dpanic": "error", "panic": "error", "fatal": "error",
}  # fmt: skip


def _nearest(word: str, known: list[str]) -> str:
    from difflib import get_close_matches  # noqa: PLC0415 - only a mistake needs it

    close = get_close_matches(word.lower(), known, 1)
    return f"; did you mean {close[0]!r}?" if close else ""


def _role(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    roles = [role.value for role in Role]
    if value and value not in roles:
        raise ValueError(f"{value!r} is not a role, expected one of {', '.join(roles)}{_nearest(value, roles)}")
    return value or None


def _address(value: Any) -> Any:
    return Address.parse(value) if isinstance(value, str) else value


def _incoming_forwards(value: Any) -> Any:
    if value in ("all", "none"):
        return value
    if not isinstance(value, list | tuple):
        raise ValueError("expected all, none, or a list of ports such as [5432, 8000-8100]")
    PortRanges.parse(value)
    return tuple(map(str, value))


def _elastic_ip(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    try:
        addresses = [ip_address(part.strip()) for part in value.split(",", 2)] if value.strip() else []
    except ValueError:
        raise ValueError(f"{value!r} is not an IP address, expected one such as 192.168.1.110") from None
    if len({address.version for address in addresses}) < len(addresses):
        raise ValueError(f"{value!r} has two addresses of the same IP version, expected one IPv4 and one IPv6 at most")
    return ",".join(map(str, addresses)) or None


def _subnet(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    try:
        return str(IPv4Network(value))
    except ValueError as error:
        hint = ""
        if "host bits" in str(error):
            hint = f"; the network of this address is {IPv4Network(value, strict=False)}"
        raise ValueError(f"{value!r} is not an IPv4 network, expected one such as 10.1.0.0/24{hint}") from None


def _large_enough(network: IPv4Network) -> IPv4Network:
    if network.prefixlen > 30:
        raise ValueError(f"'{network}' is too small for two nodes, expected a network of /30 or larger")
    return network


def is_network_id(text: str) -> bool:
    """Return True if `network_id` can return this text."""
    return _NETWORK_ID.fullmatch(text) is not None


def network_id(value: str) -> str:
    """Return a cluster's network ID: the configured text, or a valid ID derived from it.

    IDs are used in names and paths, so other text (`My Cluster`) is reduced to its letters and digits plus a checksum.
    The result is the same on every node. Raises ValueError.
    """
    value = value.strip()
    if len(value) > _MAX_NETWORK_ID:
        raise ValueError(
            f"the network id is too long: it may have at most {_MAX_NETWORK_ID} characters, not {len(value)}"
        )
    if _NETWORK_ID.fullmatch(value):
        return value
    readable = re.sub(r"[^a-z0-9]+", "-", value.lower())[:23].strip("-") or "id"
    return f"{readable}-{sha256(value.encode()).hexdigest()[:8]}" if value else "kairos"


def _interface(value: str | None) -> str | None:
    if value and (not _INTERFACE.fullmatch(value) or value in (".", "..")):
        raise ValueError(
            f"{value!r} is not the name of an interface, expected up to 15 characters such as 'eth0', "
            "without spaces, slashes and colons"
        )
    return value or None


def _log_level(value: str) -> str:
    if value and value.lower() not in _LOG_LEVELS:
        expected = f"debug, info, warning or error{_nearest(value, list(_LOG_LEVELS))}"
        raise ValueError(f"{value!r} is not a log level, expected {expected}")
    return _LOG_LEVELS[value.lower()] if value else "info"


def _token(value: SecretStr) -> SecretStr:
    try:
        parse_token(value.get_secret_value())
    except ConfigError as error:
        raise ValueError(str(error)) from None
    return SecretStr(compact(value.get_secret_value()))


def _public_key(value: str | None) -> str | None:
    try:
        return str(PeerId.parse(value)) if value else None
    except ValueError:  # do not show the value: it may be a private key
        raise ValueError(
            "the value is not a public key, expected 12D3KooW… as printed by: kairos operator show"
        ) from None


def _hostname(value: str | None) -> str | None:
    try:
        if value:
            render_hostname(value, "0123456789abcdef" * 2, lambda length: "r" * length)
    except ConfigError as error:
        raise ValueError(str(error)) from None
    return value or None


def _secret_or_none(value: SecretStr | None) -> SecretStr | None:
    return value if value is not None and value.get_secret_value() else None


def _proxy_url(value: SecretStr | None) -> SecretStr | None:
    """Refuse what Go cannot parse: Kubernetes would then ignore the proxy without a word. Source: RFC 3986, 3.2."""
    url = value.get_secret_value() if value else ""
    if url and (not _PROXY_URL.fullmatch(url) or _BAD_ESCAPE.search(url)):
        raise ValueError(
            "expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, also for HTTPS requests. In a login, write "
            "%40 for @, %23 for #, %2F for /, %25 for % and so on"
        )
    return value or None


def _proxy_exception(value: str) -> str:
    if not re.fullmatch(r"[\w*.:/\[\]-]+", value, re.ASCII) or "://" in value:
        raise ValueError(f"{value!r} is not one name, address or network, expected one such as .corp.example")
    return value[1:] if value.startswith("*.") else value  # only Go knows this wildcard


def _text(**schema: Any) -> Shown:
    return Shown({"type": "string", **schema})


NetworkToken: TypeAlias = Annotated[SecretStr, After(_token)]
NetworkId: TypeAlias = Annotated[str, After(network_id)]
OptionalRole: TypeAlias = Annotated[Role | None, Before(_role), _text(enum=["", *(role.value for role in Role)])]
LogLevel: TypeAlias = Annotated[str, After(_log_level)]
Seed: TypeAlias = Annotated[Address, Before(_address), _text(examples=["192.168.1.10:7373"])]
Subnet: TypeAlias = Annotated[IPv4Network, Before(_subnet), After(_large_enough), _text(format="ipv4network")]
IncomingForwards: TypeAlias = Annotated[
    tuple[str, ...] | Literal["all", "none"],
    Before(_incoming_forwards),
    Shown({"anyOf": [{"enum": ["all", "none"]}, {"type": "array", "items": {"type": ["integer", "string"]}}]}),
]
TunnelName: TypeAlias = Annotated[str, After(lambda value: _interface(value) or DEFAULT_TUNNEL)]
OptionalInterface: TypeAlias = Annotated[str | None, After(_interface), _text()]
ElasticIp: TypeAlias = Annotated[
    str | None, Before(_elastic_ip), _text(examples=["192.168.1.110", "192.168.1.110,fd00::110"])
]
HostnameTemplate: TypeAlias = Annotated[str | None, After(_hostname), _text()]
OptionalPublicKey: TypeAlias = Annotated[str | None, After(_public_key), _text()]
OptionalText: TypeAlias = Annotated[str | None, After(lambda value: value or None), _text()]
OptionalSecret: TypeAlias = Annotated[
    SecretStr | None, After(_secret_or_none), _text(format="password", writeOnly=True)
]
ProxyUrl: TypeAlias = Annotated[SecretStr | None, After(_proxy_url), _text(format="password", writeOnly=True)]
ProxyException: TypeAlias = Annotated[str, After(_proxy_exception)]
Environment: TypeAlias = Mapping[str, Annotated[str, Shown({"type": ["string", "number", "boolean"]})]]
"""Names to values; numbers and booleans become text, as they were written. Values may be secrets."""

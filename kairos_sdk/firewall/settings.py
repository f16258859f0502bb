"""The settings that say who reaches the cluster's ports from outside the VPN. No I/O."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Annotated, Any, Self

from kairos_core.config import Config
from kairos_core.net.port_ranges import PortRanges
from kairos_core.registry.builtin_names import wants_firewall
from kairos_core.settings import Before, Settings, Shown, setting

PROTOCOLS = ("tcp", "udp", "sctp")

SECTION = "p2p.open_ports"


class Reach(IntEnum):
    """The sources that may connect to a port. Each value includes the lower ones."""

    VPN = 0
    PRIVATE = 1
    INTERNET = 2

    @property
    def key(self) -> str:
        """The list of `p2p.open_ports` that opens a port this far."""
        return self.name.lower()

    @property
    def origin(self) -> str:
        """The words that complete "reachable from"."""
        return ("the VPN", "private networks", "the internet")[self]


def port_ranges(ports: Iterable[str], protocol: str) -> PortRanges:
    """Return the ports of one protocol among items such as "443", "53/udp" and "8000-8100/tcp". Raises ValueError."""
    parts = (each.partition("/") for each in ports)
    return PortRanges.parse(numbers for numbers, _, named in parts if (named or "tcp") == protocol)


def includes(ports: Iterable[str], port: str) -> bool:
    """Return True if such items include a single port, such as "443/tcp"."""
    number, _, protocol = port.partition("/")
    return int(number) in port_ranges(ports, protocol)


def as_written(port: str) -> int | str:
    """Return a port as users write it in a list: 443 for "443/tcp"."""
    short = port.removesuffix("/tcp")
    return int(short) if short.isdecimal() else short


def _ports(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list | tuple):
        raise ValueError("expected a list of ports, such as [443, 53/udp, 8000-8100]")
    ports = tuple(str(each).lower() for each in value)
    for port in ports:
        if not re.fullmatch(rf"[^/]+(/({'|'.join(PROTOCOLS)}))?", port):
            raise ValueError(f"{port!a} is not a port such as 443, 53/udp or 8000-8100")
        PortRanges.parse([port.partition("/")[0]])
    return ports


_Ports = Annotated[tuple[str, ...], Before(_ports), Shown({"type": "array", "items": {"type": ["integer", "string"]}})]


class OpenPorts(Settings):
    """The ports of Kubernetes and of applications that are open outside the VPN. A port without a protocol is TCP."""

    internet: _Ports = setting(default=(), description="Ports that everybody reaches, such as [443, 53/udp].")
    private: _Ports = setting(default=(), description="Ports that private networks reach, such as [6443].")

    def of(self, reach: Reach) -> tuple[str, ...]:
        """Return the list that opens ports this far."""
        return self.internet if reach is Reach.INTERNET else self.private


class AppSettings(Settings):
    """The section `p2p.apps`."""

    private: bool | None = setting(
        default=None,
        description="Who reaches Ingresses, Services and host ports, besides p2p.open_ports. True: the VPN; false: the "
        "internet too; unset: the VPN and private addresses.",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """All of a machine's settings for the firewall. `private` is `p2p.apps.private`."""

    closes_kubernetes: bool = True
    private: bool | None = None
    open_ports: OpenPorts = field(default_factory=OpenPorts)

    @classmethod
    def of(cls, config: Config) -> Self:
        return cls(
            closes_kubernetes=wants_firewall(config),
            private=config.settings.get("p2p.apps", AppSettings()).private,
            open_ports=config.settings.get(SECTION, OpenPorts()),
        )

    @property
    def applications(self) -> Reach:
        """The sources that reach an application's port if no list names it."""
        return {True: Reach.VPN, None: Reach.PRIVATE, False: Reach.INTERNET}[self.private]

    def reach(self, port: str, *, is_of_kubernetes: bool = False) -> Reach:
        """Return who reaches a single port of an application, or of Kubernetes itself."""
        usual = self.applications
        if is_of_kubernetes:
            usual = Reach.VPN if self.closes_kubernetes else Reach.INTERNET
        listed = (each for each in (Reach.PRIVATE, Reach.INTERNET) if includes(self.open_ports.of(each), port))
        return max((usual, *listed))

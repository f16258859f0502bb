"""The `kubevip` section of the configuration, with the same keys as upstream Kairos. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Annotated, Any, ClassVar

from kairos_core import After, Before, Settings, setting
from kairos_net_kubevip.environment_variables import environment_of, is_routed, names_of_fields
from kairos_sdk.text import has_login

VERSION = "v1.2.3"
IMAGE = "ghcr.io/kube-vip/kube-vip"

Ip = IPv4Address | IPv6Address


def _empty_is_unset(value: object) -> object:
    if value is None:
        return ""
    return value.strip() if isinstance(value, str) else value


def _are_addresses(value: str) -> str:
    for text in filter(None, value.split(",")):
        _parse_ip(text)
    return value


def _is_fetchable(value: str) -> str:
    if has_login(value):
        raise ValueError("the URL has a login, which would show in logs; use a server that needs none")
    if value and not value.startswith(("https://", "http://", "file://")):
        raise ValueError(f"{value!r} is not an https, http or file URL")
    return value


def _is_digest(value: str) -> str:
    if value and not re.fullmatch(r"[0-9a-fA-F]{64}", value):
        raise ValueError("expected 64 hexadecimal digits, as sha256sum prints them")
    return value.lower()


def _are_fields(value: dict[str, Any]) -> dict[str, Any]:
    environment_of(value)
    return value


_Text = Annotated[str, Before(_empty_is_unset)]


class KubeVipSettings(Settings):
    """The settings of the elastic (virtual) IP address of the Kubernetes control plane."""

    STRAYS: ClassVar[Mapping[str, frozenset[str]]] = {"config": names_of_fields()}

    eip: Annotated[_Text, After(_are_addresses)] = setting(
        default="",
        description="A free LAN address outside the DHCP range, or an IPv4 and an IPv6 address separated by a comma. "
        "Enables the elastic IP.",
    )
    enable: bool | None = setting(
        default=None, description="Set to false to disable the elastic IP even if eip is set."
    )
    interface: _Text = setting(default="", description="The interface that carries the eip. Detected if empty.")
    manifest_url: Annotated[_Text, After(_is_fetchable)] = setting(
        default="", description="https, http or file URL of a manifest to use instead of the built-in RBAC."
    )
    manifest_sha256: Annotated[_Text, After(_is_digest)] = setting(
        default="", description="The SHA-256 that the file at manifest_url must have. Not checked if empty."
    )
    static_pod: bool = setting(default=False, description="Run a static Pod on each master instead of a DaemonSet.")
    version: Annotated[_Text, After(lambda value: value or VERSION)] = setting(
        default=VERSION, description="Version (image tag) of kube-vip."
    )
    image: Annotated[_Text, After(lambda value: value or IMAGE)] = setting(
        default=IMAGE, description="Image of kube-vip."
    )
    config: Annotated[dict[str, Any], After(_are_fields)] = setting(
        default_factory=dict, repr=False, description="Additional fields of kube-vip's own configuration."
    )

    @property
    def addresses(self) -> tuple[Ip, ...]:
        """The elastic IP addresses: usually a single one, or one IPv4 and one IPv6 address for dual stack."""
        return tuple(_parse_ip(text) for text in filter(None, self.eip.split(",")))

    @property
    def is_enabled(self) -> bool:
        return self.enable is not False and bool(self.eip)

    @property
    def container_images(self) -> tuple[str, ...]:
        """The images that the masters need for these settings. `kairos fetch` gathers them."""
        return (image_of(self.image, self.version),) if self.is_enabled else ()

    @property
    def is_routed(self) -> bool:
        """Whether kube-vip announces the elastic IP to routers (BGP, routing table) instead of neighbours (ARP)."""
        return is_routed(environment_of(self.config))


def image_of(image: str, version: str) -> str:
    """Return `image:version`, or `image` unchanged if it already has a tag or digest."""
    last = image.rpartition("/")[2]
    return image if ":" in last or "@" in last else f"{image}:{version}"


def _parse_ip(text: str) -> Ip:
    try:
        ip = ip_address(text.strip())
    except ValueError:
        raise ValueError(f"{text.strip()!r} is not a valid IP address (example: 192.168.1.110)") from None
    if ip.is_loopback or ip.is_multicast or ip.is_unspecified:
        raise ValueError(f"{ip} cannot be an elastic IP; choose a free address of your LAN")
    return ip

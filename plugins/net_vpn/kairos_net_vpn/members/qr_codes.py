"""Encodes a guest's wg-quick file as a QR code, which the WireGuard apps scan. Import it late: few agents need it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import segno

from kairos_net_vpn.members import wgquick

MAX_NODES = 8
"""Nodes in one code, at about 230 bytes each. With more, its dots are too small for a camera."""


class GuestCode(NamedTuple):
    """A QR code, which is as secret as the file, and the names of the nodes that it has room for."""

    symbol: segno.QRCode
    nodes: list[str]


def encode(answer: Mapping[str, Any], private_key: str) -> GuestCode:
    """Return the code of a guest's file. If not all nodes fit, its DNS servers come first."""
    servers = {f"{address}/32" for address in answer.get("dns", ())}
    nodes = sorted(answer["nodes"], key=lambda node: servers.isdisjoint(node["allowed"]))[:MAX_NODES]
    lines = wgquick.format_file({**answer, "nodes": nodes}, private_key).splitlines()
    text = "".join(f"{line}\n" for line in lines if line and not line.startswith("#"))
    return GuestCode(segno.make_qr(text, error="L"), [node["name"] for node in nodes])


def file_and_code(answer: Mapping[str, Any], private_key: str) -> dict[str, Any]:
    """Return the fields `file` and `qr_code` of the API's answer. The image is a data URL."""
    code = encode(answer, private_key)
    image = code.symbol.svg_data_uri(light="white", omitsize=True)
    return {"file": wgquick.format_file(answer, private_key), "qr_code": {"image": image, "nodes": code.nodes}}

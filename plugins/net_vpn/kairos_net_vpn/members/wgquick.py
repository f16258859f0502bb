"""Formats the configuration file with which a device joins the VPN through wg-quick(8) or a WireGuard app."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from kairos_core import NetworkError

PLACEHOLDER = "PUT-THE-PRIVATE-KEY-HERE"


def generate_key() -> tuple[str, str]:
    """Return a new X25519 private key and its public key, as base64."""
    private = X25519PrivateKey.generate()
    return _text(private.private_bytes_raw()), _text(private.public_key().public_bytes_raw())


def check_key_pair(private_key: object, public_key: object) -> None:
    """Raise NetworkError unless these are a private key and its public key, as base64."""
    with suppress(ValueError):
        private = X25519PrivateKey.from_private_bytes(base64.b64decode(str(private_key), validate=True))
        if _text(private.public_key().public_bytes_raw()) == public_key:
            return
    raise NetworkError("the private key does not belong to the guest's public key")


def format_file(answer: Mapping[str, Any], private_key: str | None = None) -> str:
    """Return a WireGuard guest's wg-quick file, with the pre-shared key and the private key or a placeholder."""
    lines = [
        f"# {_comment(answer['name'])}: a peer of this Kairos network",
        *([f"# It may reach: {' '.join(answer['allow']) or 'nothing'}"] if "allow" in answer else []),
        "[Interface]",
        f"PrivateKey = {private_key or PLACEHOLDER}",
        f"Address = {', '.join(answer['addresses'])}",
        *([f"DNS = {', '.join(answer['dns'])}"] if answer.get("dns") else []),
        f"MTU = {answer['mtu']}",
    ]
    for node in answer["nodes"]:
        lines += [
            "",
            f"# {_comment(node['name'])}",
            "[Peer]",
            f"PublicKey = {node['key']}",
            f"PresharedKey = {answer['psk']}",
            f"Endpoint = {node['endpoint']}",
            f"AllowedIPs = {', '.join(node['allowed'])}",
        ]
        lines += [f"PersistentKeepalive = {answer['keepalive']}"] if answer["keepalive"] else []
    return "\n".join(lines) + "\n"


def _comment(text: str) -> str:
    """Replace unprintable characters in a name. Otherwise `x\\nPostUp = …` would inject a command that runs as root."""
    return "".join(letter if letter.isprintable() else "?" for letter in text)


def _text(key: bytes) -> str:
    return base64.b64encode(key).decode()

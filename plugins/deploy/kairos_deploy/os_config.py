"""Turns a cluster's file into a cloud-config that installs the Kairos OS with our bundle.

Source: kairos-io/kairos, sdk/schema, sdk/bundles, sdk/collector, and CheckConfigForUsers in agent/pkg/config.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import yaml

from kairos_app.cli.output import printable
from kairos_app.doctor.partial_config import shown_settings
from kairos_core import ConfigError
from kairos_core.yaml.verbatim import as_go_reads, dump_yaml, load_verbatim
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.new_config import Choices
from kairos_sdk.host.files import read_or_empty

USER = "kairos"
"""The user that every image has."""

NEVER_START = 1000
"""A value of `p2p.minimum_nodes` with which machines only join."""

_HEADER = "#cloud-config\n# SECRET: contains the network token.\n"
_IMAGE = re.compile(r"([A-Za-z0-9][\w.-]*(:\d+)?/)?[a-z0-9][a-z0-9._/-]*(:\w[\w.-]*)?(@sha256:[0-9a-f]{64})?", re.ASCII)
_FILE = re.compile(r"/[^\s:]+")
_PUBLIC_KEY = re.compile(r"^(?:ssh|ecdsa|sk)-\S+ [A-Za-z0-9+/=]+", re.MULTILINE)


def bundle_address(text: str) -> str:
    """Return the name of an image, or the path of a file on the machines, without a scheme. Raises ValueError."""
    address = re.sub(r"^(run|docker|oci)://", "", text)
    if _FILE.fullmatch(address) or (_IMAGE.fullmatch(address) and not address.endswith(".tar")):
        return address
    raise ValueError("expected an image (registry.example/kairos-bundle:1), or a file's absolute path on the machines")


def os_cloud_config(config: ConfigFile, bundle: str, choices: Choices, *, join: bool) -> str:
    """Add what the OS needs to the cluster's file, and print what the user must check. Raises ConfigError."""
    try:
        document = load_verbatim(config.text)
        _spell_out_booleans(document, config)
        document.setdefault("install", {"auto": True, "device": "auto", "reboot": True})
        _add_administrator(_section(document, "users", []))
        _add_bundle(document, bundle)
        if config.summary.engine == "k3s":
            _add_download(_section(document, "k3s", {}), choices)
        if join:
            document["p2p"]["minimum_nodes"] = NEVER_START
        warnings = list(_warnings(document, config))
    except yaml.YAMLError, AttributeError, TypeError, KeyError:
        raise ConfigError(
            f"the Kairos OS cannot read {config.path}. It must be valid YAML, in which p2p and install are mappings, "
            "users and bundles are lists of mappings, and a user's groups are a list."
        ) from None
    for warning in warnings:
        click.echo(f"Warning: {warning}", err=True)
    # A line break could split one of the OS' templates.
    return _HEADER + dump_yaml(document, width=sys.maxsize)


def _section(parent: dict[str, Any], key: str, empty: Any) -> Any:
    """Return the value of a key, after setting it if it is missing or has no value."""
    parent[key] = parent.get(key) or empty
    return parent[key]


def _spell_out_booleans(document: dict[str, Any], config: ConfigFile) -> None:
    """Write Kairos' booleans as true or false. The OS would put `yes` in quotes, which the agent refuses."""
    for name, parent, key in _scalars(document):
        value = as_go_reads(parent[key])
        if isinstance(value, bool) and parent[key].lower() not in ("true", "false"):
            names = {re.sub(r"\.enabled?$", each, name) for each in (".enable", ".enabled")}  # Kairos accepts both
            if str(value).lower() in shown_settings(config.text, names).values():
                parent[key] = value


def _add_administrator(users: list[dict[str, Any]]) -> None:
    """The OS' installer refuses a cloud-config without a user in the group `admin`."""
    if any("admin" in (each.get("groups") or ()) for each in users):
        return
    user = next((each for each in users if each.get("name") == USER), None)
    if user is None:
        user = {"name": USER, "ssh_authorized_keys": _public_keys()}
        users.append(user)
    _section(user, "groups", []).append("admin")


def _public_keys() -> list[str]:
    files = sorted(Path.home().glob(".ssh/id_*.pub"))
    return [key for file in files for key in _PUBLIC_KEY.findall(read_or_empty(file))]


def _add_bundle(document: dict[str, Any], address: str) -> None:
    bundle: dict[str, Any] = {"targets": [f"run://{address}"]}
    if address.startswith("/"):
        bundle["local_file"] = True
    bundles = _section(document, "bundles", [])
    if bundle not in as_go_reads(bundles):
        bundles.append(bundle)
    # Otherwise the OS tries only once, and then gives the token to its own provider.
    document["fail_on_bundles_errors"] = True


def _add_download(k3s: dict[str, Any], choices: Choices) -> None:
    """Let an image without k3s download it. Unlike a version, a channel leaves an image's own k3s in place."""
    install = {"channel": "stable", "url": choices.k3s_url, "channel_url": choices.k3s_channel_url}
    _section(k3s, "install", {key: value for key, value in install.items() if value})


def _warnings(document: dict[str, Any], config: ConfigFile) -> Iterator[str]:
    if as_go_reads(document["install"].get("auto")):
        yield "the OS' installer erases a disk without asking: the largest one, unless install.device names another."
    if not any(each.get("ssh_authorized_keys") or each.get("passwd") for each in document["users"]):
        yield f"nobody can log in to the machines. Run ssh-keygen, or add users to {config.path}. Then repeat this."
    if version := config.install_setting("version"):
        setting = f"{config.summary.engine}.install.version"
        yield f"an image with another version than {version} will not join. To allow it, remove {setting}."
    if names := ", ".join(name for name, parent, key in _scalars(document) if _is_respelled(key, parent[key])):
        yield (
            f"the Kairos OS reads these as numbers, so that 007 becomes 7, and 1.10 becomes 1.1: {printable(names)}. "
            f"If one is text, put it in quotes in {config.path}. Then repeat this."
        )


def _is_respelled(key: str | int, value: Any) -> bool:
    """Return True for a number whose spelling the OS loses when it merges its files, and writes the result."""
    number = as_go_reads(value)
    is_mode = key == "permissions"  # 0644 is meant as a number
    return type(number) in (int, float) and str(number).removesuffix(".0") != str(value) and not is_mode


def _scalars(parent: Any, prefix: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield each single value's name, such as `users[0].passwd`, its list or mapping, and its key in that."""
    for key, value in parent.items() if isinstance(parent, dict) else enumerate(parent):
        name = f"{prefix}.{key}".removeprefix(".") if isinstance(parent, dict) else f"{prefix}[{key}]"
        if isinstance(value, dict | list):
            yield from _scalars(value, name)
        else:
            yield name, parent, key

"""Packs k0s' two join tokens, for controllers and for workers, into Kairos' single join token. No I/O.

Each k0s token is a gzipped kubeconfig in base64 (pkg/token of k0sproject/k0s). Kairos' join token is a string that only
engines parse: here a JSON object with both tokens. Its key `pods` gives workers the pod ranges that kube-router routes,
and `balancer` tells them that the cluster has node-local load balancing.
A plain k0s token, as a user may configure, is used for either role.
"""

from __future__ import annotations

import base64
import gzip
import json
import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any

import yaml

from kairos_core import EngineError, SecretStr, with_server
from kairos_core.yaml.parsers import load_yaml
from kairos_engine_k0s.configuration import Spec, parse_ranges

ROLES = ("controller", "worker")

MAX_TOKEN = 64 * 1024
"""Maximum bytes of a token's kubeconfig; real ones have 2,000. Stops a small token that unpacks to gigabytes."""

_DAMAGED = "the join token is not a k0s token: {}. The masters run another engine, or the token is damaged."


def format_tokens(
    tokens: dict[str, str], *, routed_ranges: Sequence[str] | None = None, has_balancer: bool = False
) -> SecretStr:
    """Combine k0s' controller and worker tokens into one Kairos join token."""
    pods = {} if routed_ranges is None else {"pods": list(routed_ranges)}
    balancer = {"balancer": True} if has_balancer else {}
    return SecretStr(json.dumps({role: tokens[role] for role in ROLES if role in tokens} | pods | balancer))


def shared_tokens(tokens: dict[str, str], spec: Spec) -> tuple[SecretStr, SecretStr]:
    """Return the Kairos join tokens that a master shares: that for masters, and that for workers."""
    pack = partial(format_tokens, routed_ranges=spec.routed_ranges, has_balancer=spec.has_balancer)
    return pack(tokens), pack({"worker": tokens["worker"]})


def announces_balancer(joined: SecretStr) -> bool:
    """Return True if a join token says that the cluster has node-local load balancing."""
    try:
        return json.loads(joined.get_secret_value())["balancer"] is True
    except ValueError, KeyError, TypeError, RecursionError:
        return False


def routed_ranges_in(joined: SecretStr) -> tuple[str, ...] | None:
    """Return the pod CIDRs in a join token, one per IP version. Return None if it has none."""
    try:
        return parse_ranges(json.loads(joined.get_secret_value())["pods"][:2])
    except ValueError, KeyError, TypeError, RecursionError:
        return None


def token_for(role: str, joined: SecretStr) -> str:
    """Extract k0s' controller or worker token from a Kairos join token. Raises EngineError."""
    text = joined.get_secret_value().strip()
    if not text.startswith("{"):
        return text
    try:
        return str(json.loads(text)[role])
    except ValueError, KeyError:
        raise EngineError(_DAMAGED.format(f"it has no part for a {role}")) from None


def sample_token() -> SecretStr:
    """Return a well-formed dummy token for `kairos plan`."""
    cluster = {"name": "k0s", "cluster": {"server": "https://master.invalid:6443"}}
    text = yaml.safe_dump({"apiVersion": "v1", "kind": "Config", "clusters": [cluster]})
    return format_tokens(dict.fromkeys(ROLES, base64.b64encode(gzip.compress(text.encode())).decode()))


def with_host(token: str, host: str) -> str:
    """Return the token with a different server host and the same port. Raises EngineError."""
    try:
        text = with_server(_kubeconfig(token), host)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise EngineError(_DAMAGED.format(_why(error))) from None
    # No time stamp: equal tokens must give equal files.
    return base64.b64encode(gzip.compress(text.encode(), mtime=0)).decode()


def authority_of(token: str) -> str:
    """Return the certificate authority (PEM) of the cluster that a token joins. Raises EngineError."""
    try:
        authority = authority_in(_kubeconfig(token))
    except ValueError as error:
        raise EngineError(_DAMAGED.format(_why(error))) from None
    if not authority:
        raise EngineError(_DAMAGED.format("it names no certificate authority"))
    return authority


def authority_in(kubeconfig: str) -> str:
    """Return the certificate authority (PEM) that is embedded in a kubeconfig; empty if there is none."""
    try:
        document: Any = load_yaml(kubeconfig)
        return base64.b64decode(document["clusters"][0]["cluster"]["certificate-authority-data"]).decode()
    except ValueError, KeyError, IndexError, TypeError, yaml.YAMLError:
        return ""


def id_of(token: str) -> str:
    """Return the public part of the bootstrap token ID.SECRET in a join token. Raises EngineError."""
    try:
        document: Any = load_yaml(_kubeconfig(token))
        token_id, _ = str(document["users"][0]["user"]["token"]).split(".", 1)
    except ValueError, KeyError, IndexError, TypeError, yaml.YAMLError:
        raise EngineError(_DAMAGED.format("it holds no bootstrap token")) from None
    return token_id


def _kubeconfig(token: str) -> str:
    """Decode a k0s join token into the kubeconfig that it contains. Raises ValueError."""
    try:
        packed = base64.b64decode(token, validate=True)
        unpacking = zlib.decompressobj(wbits=31)  # 31: a gzip header. Source: zlib.h
        text = unpacking.decompress(packed, MAX_TOKEN)
    except zlib.error:
        raise ValueError("it is not gzipped") from None
    if not unpacking.eof:
        raise ValueError(f"the k0s join token is cut off, or larger than {MAX_TOKEN} bytes")
    return text.decode()


def _why(error: Exception) -> str:
    """Return why a token is invalid, without revealing any part of it."""
    if isinstance(error, UnicodeDecodeError) or not isinstance(error, ValueError):
        return "its content is not a kubeconfig"
    return str(error)

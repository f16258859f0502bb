"""Join tokens in the k0s format: a gzipped, base64-encoded kubeconfig, with one user per role."""

from __future__ import annotations

import base64
import binascii
import gzip
import secrets
import sys
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kairos_testing.k0s.bootstrap_secrets import create_secret, delete_secret, has_secret
from kairos_testing.k0s.flags import K0sOptions
from kairos_testing.k0s.places import K0sPlaces, Refused, read_config

USERS = {"controller": "controller-bootstrap", "worker": "kubelet-bootstrap"}

_TEMPLATE = """apiVersion: v1
clusters:
- cluster:
    server: {server}
    certificate-authority-data: {authority}
  name: k0s
contexts:
- context:
    cluster: k0s
    user: {user}
  name: k0s
current-context: k0s
kind: Config
preferences: {{}}
users:
- name: {user}
  user:
    token: {token}
"""


@dataclass(frozen=True, slots=True)
class K0sToken:
    """A decoded k0s join token: the server, its CA, and the secret for the fake k3s that runs inside the fake k0s."""

    server: str
    authority: str
    secret: str
    id: str = ""

    def is_valid(self, state: Mapping[str, Any]) -> bool:
        """Return True if the cluster state contains this token's Secret."""
        return has_secret(state, self.id)


def open_token(text: str, role: str) -> K0sToken:
    """Decode a join token and check that it is for the given role. Raises Refused."""
    import yaml

    try:
        document = yaml.safe_load(gzip.decompress(base64.b64decode(text)))
    except (OSError, EOFError, zlib.error, binascii.Error, yaml.YAMLError) as error:
        raise Refused(f"failed to decode join token: {error}") from None
    cluster = document["clusters"][0]["cluster"]
    user = document["users"][0]
    if user["name"] != USERS[role]:
        raise Refused(f"wrong token type {user['name']}, expected type: {USERS[role]}")
    authority = base64.b64decode(cluster["certificate-authority-data"]).decode()
    token_id, _, secret = user["user"]["token"].partition(".")
    return K0sToken(cluster["server"], authority, secret, id=token_id)


def create_token(options: K0sOptions) -> int:
    """Print a new, unique token for a running controller."""
    places = K0sPlaces.of(options)
    role = options.value("role", "worker")
    if role not in USERS:
        raise Refused(f'unsupported role "{role}"; supported roles are "controller" and "worker"')
    try:
        secret = (places.inside / "server/node-token").read_text().strip()
        authority = (places.pki / "ca.crt").read_text()
    except FileNotFoundError as error:
        raise Refused(f"failed to read cluster CA from {error.filename}; is the control plane initialized?") from None
    token_id = secrets.token_hex(3)
    create_secret(places, token_id)
    text = _TEMPLATE.format(
        server=api_url(read_config(places, options)),
        authority=base64.b64encode(authority.encode()).decode(),
        user=USERS[role],
        token=f"'{token_id}.{secret}'",
    )
    sys.stdout.write(base64.b64encode(gzip.compress(text.encode())).decode() + "\n")
    return 0


def invalidate_tokens(options: K0sOptions) -> int:
    """Delete tokens by id. As in k0s, unknown ids are ignored."""
    for token_id in options.words[1:]:
        delete_secret(K0sPlaces.of(options), token_id)
        print(f"token {token_id} deleted successfully")
    return 0


def api_url(spec: dict[str, dict[str, object]]) -> str:
    api = spec.get("api", {})
    host = str(api.get("externalAddress") or api.get("address") or "127.0.0.1")
    url_host = f"[{host}]" if ":" in host else host
    return f"https://{url_host}:{api.get('port', 6443)}"

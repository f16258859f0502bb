"""Finds the entries of `k3s.registries` that k3s accepts, but cannot use. No I/O, and no message has a secret.

Source: k3s, pkg/agent/containerd/config.go; containerd, `ParseAuth` in its CRI plugin.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Iterator, Sequence

from kairos_engine_k3s.registry_settings import Access, Auth, Mirror, Registries, Tls

type Mistake = tuple[tuple[str | int, ...], str]
"""The keys that lead to a value, and the words that follow its name in a warning."""

_HOST = r"(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::\d{1,5})?"
_NAME = re.compile(rf"\*|{_HOST}", re.ASCII)
_ENDPOINT = re.compile(rf"(?:https?://)?(?P<host>{_HOST})(?P<path>/[^\s,]*)?", re.ASCII | re.IGNORECASE)
_PRIVATE_KEY = re.compile(r"^-----BEGIN (RSA |EC )?PRIVATE KEY-----\s*$", re.MULTILINE)
_OTHER_RUNTIME = re.compile(r"(?<!\S)(--docker(?!\S)|--docker=true|--container-runtime-endpoint)")

_HUB = "docker.io"
_HUB_SERVER = "registry-1.docker.io"
_NOT_THE_HUB = ("index.docker.io", "hub.docker.com")
"""Names from Docker's config.json and from the browser. No image is pulled under them."""


def registry_mistakes(registries: Registries, arguments: Sequence[str] = ()) -> Iterator[Mistake]:
    """Yield the mistakes in these settings. `arguments` are those of k3s."""
    flag = _OTHER_RUNTIME.search(" ".join(arguments))
    if flag and (registries.mirrors or registries.configs):
        yield (), f"has no effect on masters, because k3s.args has {flag[1]}. Configure that container runtime instead"
    for name, mirror in registries.mirrors.items():
        if problem := _name_problem(name, hub=_HUB):
            yield ("mirrors", name), problem
        for keys, problem in _mirror(mirror):
            yield ("mirrors", name, *keys), problem
    for name, access in registries.configs.items():
        if problem := _access_problem(name, access, registries):
            yield ("configs", name), problem
        if problem := _login_problem(access.auth):
            yield ("configs", name, "auth"), problem
        for key, problem in _certificates(access.tls):
            yield ("configs", name, "tls", key), problem


def _name_problem(name: str, *, hub: str) -> str:
    if name in _NOT_THE_HUB:
        return f"is not used for the images of Docker Hub. Write {hub}"
    if not _NAME.fullmatch(name):
        return "matches no registry. Write one host with its port, like registry.example:5000, without a path or *"
    return ""


def _mirror(mirror: Mirror) -> Iterator[Mistake]:
    for number, url in enumerate(mirror.endpoint):
        parts = _ENDPOINT.fullmatch(url)
        if parts is None:
            yield ("endpoint", number), "is not one URL like https://registry.example:5000. Write one in each item"
        elif (path := (parts["path"] or "").strip("/")) and "v2" not in path.split("/"):
            advice = "Put /v2 into it, like https://registry.example/v2/PROJECT, or remove the path and use rewrite"
            yield ("endpoint", number), f"has a path, so k3s does not add the /v2 of the registry's API. {advice}"
    if mirror.rewrite and not mirror.endpoint:
        yield ("rewrite",), "has no effect without an endpoint. Add one"
    if any(re.search(r"\\\d", each) for each in mirror.rewrite.values()):
        yield ("rewrite",), r"has a replacement like \1, which k3s does not expand. Write $1"


def _access_problem(name: str, access: Access, registries: Registries) -> str:
    """Say why a login or a certificate may not reach the server that it is meant for. k3s compares names exactly."""
    servers = [host for mirror in registries.mirrors.values() for host in _hosts(mirror)]
    if name in servers:
        return ""
    if problem := _name_problem(name, hub=_HUB_SERVER):
        return problem
    of_same_host = [host for host in servers if _without_port(host) == _without_port(name)]
    own_mirrors = _hosts(registries.mirrors.get(name, Mirror()))
    meant = [host for host in (*of_same_host, *own_mirrors) if host not in (_HUB, _HUB_SERVER)]
    if name == "*" or access == Access() or not meant or any(host in registries.configs for host in meant):
        return ""
    return (
        f"is not used for the endpoint {meant[0]}. If it is meant for that, rename it to {meant[0]}. If not, add "
        f'"{meant[0]}": {{}} to configs'
    )


def _hosts(mirror: Mirror) -> list[str]:
    return [parts["host"] for parts in map(_ENDPOINT.fullmatch, mirror.endpoint) if parts]


def _without_port(host: str) -> str:
    return re.sub(r":\d+$", "", host).lower()


def _login_problem(login: Auth) -> str:
    if login.username and not login.password:
        return "has a username, but no password. Set both; put a password that starts with !, & or # in single quotes"
    if login.username or login.identity_token:
        return ""
    if login.auth:
        is_valid = _is_encoded_login(login.auth.get_secret_value())
        return "" if is_valid else "has an auth that is not USER:PASSWORD in base64. Set username and password instead"
    return "has a password, but no username. Set both" if login.password else ""


def _is_encoded_login(text: str) -> bool:
    try:
        return b":" in b64decode(re.sub(r"[\r\n]", "", text), validate=True)
    except ValueError:
        return False


def _certificates(tls: Tls) -> Iterator[tuple[str, str]]:
    key = tls.key.get_secret_value() if tls.key else ""
    if "ENCRYPTED" in key:
        yield "key", "has a passphrase, for which k3s cannot ask. Remove it with: openssl pkey -in FILE"
    elif key and not _PRIVATE_KEY.search(key):
        yield "key", "is not the text of a private key. Write its lines below `key: |`, or give a path to key_file"
    for name in ("ca", "cert", "key"):
        path = getattr(tls, f"{name}_file")
        if "-----BEGIN" in path:
            yield f"{name}_file", f"takes a path, not the text of a PEM file. Write its lines below `{name}: |`"
        elif path and not path.startswith("/"):
            yield f"{name}_file", "is not an absolute path. Write the file's path on the machines, from /"

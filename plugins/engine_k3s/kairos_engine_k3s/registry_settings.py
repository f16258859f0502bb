"""The section `k3s.registries`: the keys of k3s' registries.yaml, and certificates as text. No I/O.

Source: docs.k3s.io, installation/private-registry.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from kairos_core import After, SecretStr, Settings, setting
from kairos_core.config.certificates import PemCertificates


def _endpoint(url: str) -> str:
    if "@" in url:
        raise ValueError("the URL has a login, which would show in logs; put it below k3s.registries.configs")
    return url


def _hosts(entries: Mapping[str, object]) -> Mapping[str, object]:
    if any("://" in name for name in entries):
        raise ValueError("a registry's name is a URL, which k3s would never match; write it like registry.example:5000")
    return entries


class Mirror(Settings):
    """Where the images of one registry come from."""

    IS_NAMED_ENTRY = True

    endpoint: tuple[Annotated[str, After(_endpoint)], ...] = setting(
        default=(), description="URLs that are tried in this order, before the registry itself"
    )
    rewrite: Mapping[str, str] = setting(
        default_factory=dict, description="regular expressions for the names of images, and their replacements"
    )


class Auth(Settings):
    """The login for a registry."""

    username: str = setting(default="", description="the user's name")
    password: SecretStr | None = setting(default=None, description="the user's password or access token")
    auth: SecretStr | None = setting(default=None, description="USER:PASSWORD in base64, instead of those two")
    identity_token: SecretStr | None = setting(default=None, description="a token with which access tokens are issued")


class Tls(Settings):
    """The certificates for a registry. Each is either text, or a file that every machine has."""

    ca: PemCertificates = setting(default="", repr=False, description="the certificate of the registry's CA, as PEM")
    cert: PemCertificates = setting(default="", repr=False, description="a client certificate, as PEM")
    key: SecretStr | None = setting(default=None, description="its private key, as PEM")
    ca_file: str = setting(default="", description="a file instead of ca")
    cert_file: str = setting(default="", description="a file instead of cert")
    key_file: str = setting(default="", description="a file instead of key")
    insecure_skip_verify: bool = setting(default=False, description="accept any certificate")

    def __post_init__(self) -> None:
        for name in ("ca", "cert", "key"):
            if getattr(self, name) and getattr(self, f"{name}_file"):
                raise ValueError(f"{name} and {name}_file cannot both be set; set one of them")
        if bool(self.cert or self.cert_file) != bool(self.key or self.key_file):
            raise ValueError("a client certificate needs both cert and key")


class Access(Settings):
    """How to connect to one registry or mirror."""

    IS_NAMED_ENTRY = True

    auth: Auth = setting(default_factory=Auth, repr=False)
    tls: Tls = setting(default_factory=Tls)


class Registries(Settings):
    """Mirrors and private registries, for masters and workers."""

    mirrors: Annotated[Mapping[str, Mirror], After(_hosts)] = setting(
        default_factory=dict, description="by the registry in an image's name, such as docker.io; * is for all others"
    )
    configs: Annotated[Mapping[str, Access], After(_hosts)] = setting(
        default_factory=dict, description="by the host and port of a registry or a mirror"
    )

    def __post_init__(self) -> None:
        if "*" in self.configs and self.configs["*"].auth != Auth():  # Source: k3s#11352 and k3s#12326
            raise ValueError("k3s never uses a login below configs.*; put it below the host and port of the endpoint")

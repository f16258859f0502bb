"""The place of a copy outside the cluster: a directory, or a prefix in an S3 bucket with its credentials. No I/O."""

from __future__ import annotations

import os
import re
from dataclasses import asdict, dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from kairos_core.settings import SecretStr
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.text import clean, has_login

_SCHEME = "s3://"
_EXAMPLE = "s3://BUCKET/PREFIX --endpoint https://HOST"
_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,61}[A-Za-z0-9]")
_REGION = re.compile(r"[A-Za-z0-9_-]{0,63}")
_HOST = re.compile(r"[a-z0-9_.:-]+")
_KEY = re.compile(r"[ -~]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class Destination:
    """Where a copy is, and how to reach it. Create it with `parse_destination`. `str()` gives the URL."""

    url: str
    """`s3://BUCKET`, `s3://BUCKET/PREFIX` or an absolute directory, without a slash at the end."""
    endpoint: str = ""
    region: str = ""
    access_key: str = field(default="", repr=False)
    secret_key: str = field(default="", repr=False)
    ca: str = field(default="", repr=False)
    """Certificates to trust instead of the system's, as PEM text."""

    def __str__(self) -> str:
        return self.url

    @property
    def is_bucket(self) -> bool:
        return self.url.startswith(_SCHEME)

    @property
    def bucket(self) -> str:
        return self.url.removeprefix(_SCHEME).partition("/")[0]

    @property
    def prefix(self) -> str:
        """The start of every key in the bucket: empty, or with a slash at the end."""
        return f"{self.url}/".removeprefix(_SCHEME).partition("/")[2]

    def with_credentials(self, access_key: str, secret_key: str) -> Destination:
        """Add an access key. Spaces and line ends around pasted values are dropped. Raises OperationError."""
        access_key = access_key.strip()
        secret_key = secret_key.strip()
        if not (access_key and secret_key):
            raise OperationError(f"{self} needs an access key. Give both its ID and its secret")
        if not (_KEY.fullmatch(access_key) and _KEY.fullmatch(secret_key)):
            raise OperationError("the access key contains a line break or a character that is not ASCII. Copy it again")
        return replace(self, access_key=access_key, secret_key=secret_key)

    def to_settings(self) -> dict[str, Any]:
        """Return the keys of `p2p.offsite` for this destination. They include the credentials."""
        values = asdict(self)
        values["destination"] = values.pop("url")
        return {name: value for name, value in values.items() if value}

    @classmethod
    def from_settings(cls, settings: OffsiteSettings) -> Destination:
        """Return the destination of a section whose `destination` is set. Raises OperationError."""
        destination = parse_destination(settings.destination, endpoint=settings.endpoint, region=settings.region)
        if not destination.is_bucket:
            return destination
        destination = replace(destination, ca=settings.ca)
        return destination.with_credentials(_revealed(settings.access_key), _revealed(settings.secret_key))


def parse_destination(text: str, *, endpoint: str = "", region: str = "", ca: str = "") -> Destination:
    """Parse what a user has typed. A bucket then needs `with_credentials`. Raises OperationError.

    A bucket always needs an endpoint, so that a forgotten option sends nothing to a service that the user never chose.
    """
    text = text.strip()
    if has_login(text) or "@" in endpoint:
        raise OperationError("the address contains a user or a password. Leave them out: you are asked for the key")
    if text.lower().startswith(("http://", "https://", "s3:http")):
        raise OperationError(f"give the service's URL separately from the bucket: {_EXAMPLE}")
    if not text.lower().startswith(_SCHEME):
        if endpoint or region or ca:
            raise OperationError(f"an endpoint, a region and a CA apply only to a bucket. Write it as {_EXAMPLE}")
        return Destination(url=_directory(text))
    bucket, *parts = text[len(_SCHEME) :].split("/")
    parts = [each for each in parts if each]
    if not _BUCKET.fullmatch(bucket) or ".." in bucket:
        raise OperationError(f"'{clean(bucket)}' is not a valid name of a bucket. Write it as {_EXAMPLE}")
    if not text.isprintable() or "\\" in text or {".", ".."} & set(parts):
        raise OperationError(f"the prefix in '{clean(text)}' must not contain '.', '..' or a backslash")
    if not _REGION.fullmatch(region.strip()):
        raise OperationError(f"'{clean(region)}' is not a valid region (example: eu-central-1)")
    if ca and "-----BEGIN CERTIFICATE-----" not in ca:
        raise OperationError("the CA is not a certificate in the PEM format. Give the file with 'BEGIN CERTIFICATE'")
    if "PRIVATE KEY-----" in ca:
        raise OperationError("the CA's file contains a private key. Give a file with only the certificate")
    url = _SCHEME + "/".join((bucket, *parts))
    return Destination(url=url, endpoint=_endpoint(endpoint.strip(), bucket), region=region.strip(), ca=ca)


def _directory(text: str) -> str:
    # A laptop with Windows also names the directories of nodes.
    if not (text.startswith("/") or os.path.isabs(text)) or not text.isprintable():
        raise OperationError(
            f"'{clean(text)}' is neither an absolute directory nor a bucket. Write /DIRECTORY, or {_EXAMPLE}"
        )
    return text.rstrip("/") or "/"


def _endpoint(text: str, bucket: str) -> str:
    """Return SCHEME://HOST[:PORT]. The consoles of providers show it without a scheme, or with the bucket's name."""
    if not text:
        raise OperationError(
            "a bucket needs the URL of its service. Add --endpoint URL (for AWS: https://s3.REGION.amazonaws.com)"
        )
    invalid = OperationError(f"'{clean(text)}' is not a valid endpoint (example: https://s3.example.com:9000)")
    try:
        parts = urlsplit(text if "://" in text else f"https://{text}")
        port = parts.port
    except ValueError:
        raise invalid from None
    if parts.scheme not in ("http", "https") or not _HOST.fullmatch(parts.hostname or "") or port == 0:
        raise invalid
    if parts.path.strip("/") not in ("", bucket) or parts.query or parts.fragment:
        raise OperationError(f"the endpoint must have no path. Write the bucket and the prefix as {_EXAMPLE}")
    # The client would add the bucket's name a second time, and then list nothing.
    host = re.sub(rf"^{re.escape(bucket.lower())}\.(?=(s3[.-]|oss-).*\..*\.)", "", parts.netloc.lower())
    return f"{parts.scheme}://{host}"


def _revealed(secret: SecretStr | None) -> str:
    return secret.get_secret_value() if secret else ""

"""Builds the URL and the signature of a request to an S3 service. No I/O.

Source: the Amazon S3 API Reference, "Authenticating Requests (AWS Signature Version 4)".
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Mapping
from urllib.parse import SplitResult, quote, urlencode, urlsplit

from kairos_sdk.offsite.destination import Destination

_AWS = re.compile(
    r"(?P<service>(.+\.)?s3(-fips|-accesspoint)?(\.dualstack)?)([.-](?P<region>[a-z]{2}(-[a-z]+)+-[0-9]+))?"
    r"\.(?P<domain>(vpce\.)?amazonaws\.com(\.cn)?)"
)
_OTHER = re.compile(r"s3\.(?P<region>[a-z]{2}-[a-z0-9-]+)\.[^.]+\.[^.]+")
_BUCKET_IN_HOST = re.compile(r"(.+\.)?s3[.-](.+\.)?amazonaws\.com(\.cn)?|.+\.aliyuncs\.com")
_LABEL = re.compile(r"[a-z0-9-]+")


def region_of(destination: Destination) -> str:
    """Return the given region, or that in the endpoint's name, or the one that most services accept."""
    host = urlsplit(destination.endpoint).hostname or ""
    named = _AWS.fullmatch(host) or _OTHER.fullmatch(host)
    return destination.region or (named["region"] if named else "") or "us-east-1"


def url_of(destination: Destination, key: str, query: Mapping[str, str]) -> SplitResult:
    """Return the URL of an object, or with an empty key that of the bucket, in the form that is signed."""
    scheme, _, host = destination.endpoint.partition("://")
    host = host.removesuffix(":443" if scheme == "https" else ":80")
    if aws := _AWS.fullmatch(host):  # only the bucket's own region serves it
        host = f"{aws['service']}.{region_of(destination)}.{aws['domain']}"
    path = f"/{quote(key)}"
    # A wildcard certificate does not cover a bucket with a dot in its name.
    if _BUCKET_IN_HOST.fullmatch(host) and _LABEL.fullmatch(destination.bucket):
        host = f"{destination.bucket}.{host}"
    else:
        path = f"/{destination.bucket}{path if key else ''}"
    return SplitResult(scheme, host, path, urlencode(sorted(query.items()), quote_via=quote), "")


def authorization(destination: Destination, method: str, url: SplitResult, headers: Mapping[str, str]) -> str:
    """Return the header `Authorization`. `headers` must have `Host`, `x-amz-date` and `x-amz-content-sha256`."""
    signed = sorted((name.lower(), value) for name, value in headers.items())
    names = ";".join(name for name, _ in signed)
    lines = "".join(f"{name}:{value}\n" for name, value in signed)
    canonical = "\n".join((method, url.path, url.query, lines, names, headers["x-amz-content-sha256"]))

    date = headers["x-amz-date"]
    scope = f"{date[:8]}/{region_of(destination)}/s3/aws4_request"
    key = f"AWS4{destination.secret_key}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")

    text = "\n".join(("AWS4-HMAC-SHA256", date, scope, hashlib.sha256(canonical.encode()).hexdigest()))
    signature = hmac.digest(key, text.encode(), "sha256").hex()
    return f"AWS4-HMAC-SHA256 Credential={destination.access_key}/{scope}, SignedHeaders={names}, Signature={signature}"

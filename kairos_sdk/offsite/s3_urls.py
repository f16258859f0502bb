"""Builds the URL of a request to an S3 service, and finds the region in its name. No I/O."""

from __future__ import annotations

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

"""Downloads the manifest from `kubevip.manifest_url`, and keeps a copy to use when the server is unreachable."""

from __future__ import annotations

import asyncio
import logging
from hashlib import sha256
from pathlib import Path

import yaml

from kairos_core import NetworkError
from kairos_core.host.damaged_files import read_intact
from kairos_core.host.files import write_whole
from kairos_core.yaml.parsers import load_yaml_documents
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.download import Downloader, DownloadError, Timeouts, TooLargeError

log = logging.getLogger("kairos.network.kubevip")

MAX_SIZE = 1 << 20
"""Maximum manifest size in bytes, so that a wrong URL cannot exhaust memory. kube-vip's manifest has 4 KB."""

TIMEOUT = 20.0
"""Timeout in seconds for the whole download. A server that hangs delays a master's start by this long."""

_ADVICE = "Check kubevip.manifest_url, or leave it empty for the built-in manifest"


async def fetch_manifest(url: str, directory: Path, digest: str = "") -> str:
    """Return the manifest at an https, http or file URL, or the saved copy if the download fails.

    The copy is kept in `directory`. With a `digest`, only a download or a copy with that SHA-256 counts.
    Raises NetworkError if the download fails and there is no copy.
    """
    kept = directory / f"kubevip-manifest-{sha256(url.encode()).hexdigest()[:16]}.yaml"
    try:
        text = _checked(_without_query(url), await asyncio.to_thread(_read, url), digest)
    except NetworkError as error:
        try:
            saved = read_intact(kept)
        except OSError:
            raise error from None
        if digest not in ("", sha256(saved).hexdigest()):
            raise
        log.warning("%s. Using the saved copy: %s", error, kept)
        return saved.decode()
    await finish_in_thread(write_whole, kept, text.encode())
    return text


def _without_query(url: str) -> str:
    """Return a URL for messages, which all members read. The query of a private repository's URL has a token."""
    return url.partition("?")[0]


def _read(url: str) -> bytes:
    try:
        return Downloader("kube-vip", timeouts=Timeouts(TIMEOUT / 2, TIMEOUT, pauses=())).read(url, _ADVICE, MAX_SIZE)
    except TooLargeError:
        raise NetworkError(
            f"the manifest at {_without_query(url)} is larger than {MAX_SIZE >> 20} MB. {_ADVICE}"
        ) from None
    except DownloadError as error:
        raise NetworkError(f"cannot fetch the manifest {_without_query(url)}: {error.reason}. {_ADVICE}") from None


def _checked(url: str, data: bytes, digest: str) -> str:
    if digest and (actual := sha256(data).hexdigest()) != digest:
        raise NetworkError(
            f"the file at {url} has the SHA-256 {actual}, but kubevip.manifest_sha256 is {digest}. If you trust the "
            "file, change that setting"
        )
    try:
        text = data.decode()
        documents = [one for one in load_yaml_documents(text) if one is not None]
    except UnicodeDecodeError, yaml.YAMLError, ValueError, RecursionError:
        raise NetworkError(f"the file at {url} is not YAML. {_ADVICE}") from None
    if not documents or not all(isinstance(one, dict) and "kind" in one for one in documents):
        raise NetworkError(f"the file at {url} is not a Kubernetes manifest: it has no kind. {_ADVICE}")
    return text

"""Reads every object from the API server of a backup test. Calls block. Source: kubernetes.io, api-concepts."""

from __future__ import annotations

import http.client
import json
import re
import ssl
import tempfile
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

from kairos_core.model import READY_TIMEOUT
from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.errors import OperationError

START = READY_TIMEOUT
"""Seconds for the API server to become ready."""

TIMEOUT = 90.0
"""Seconds that a request waits for the API server."""

POLL = 0.5
"""Seconds between two checks whether the API server is ready."""

PAGE = 50
"""Objects per request. The API server holds them in memory, and each may have a megabyte."""

Get = Callable[[str], Any]

_METADATA = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"
_UNDECRYPTABLE = re.compile(r"transform|decrypt|corrupt")
_UNAVAILABLE = 503


class Refusal(OperationError):
    """The API server has answered with an error."""

    def __init__(self, status: int, text: str) -> None:
        with suppress(ValueError, LookupError, TypeError):
            text = json.loads(text)["message"]
        super().__init__(" ".join(re.sub(r"\[\+\].*", "", text).split())[:400])
        self.status = status


def wait_for_server(kubeconfig: Path, check: Callable[[], None]) -> Get:
    """Return a client once the API server is ready. `check` raises if a program has exited. Raises OperationError."""
    deadline = time.monotonic() + START
    problem = ""
    while time.monotonic() < deadline:
        check()
        try:
            get = _client(kubeconfig)
            try:
                get("/readyz")
            except Refusal:
                _check_secrets(get)  # the server never becomes ready if it cannot decrypt them
                raise
        except (OSError, http.client.HTTPException, LookupError, TypeError, Refusal) as error:
            problem = str(error)
            time.sleep(POLL)
        else:
            return get
    raise OperationError(f"its API server is not ready after {START / 60:.0f} minutes: {problem}")


def read_everything(get: Get) -> dict[str, Any]:
    """Return the `counts` of objects by resource, and what is `skipped` because it needs a pod.

    Raises OperationError.
    """
    counts: dict[str, int] = {}
    skipped: set[str] = set()
    for group, base in _versions(get):
        try:
            resources = get(base)["resources"]
        except Refusal as error:
            if not group or error.status != _UNAVAILABLE:
                raise
            skipped.add(group)  # a pod serves this group, and keeps its own data
            continue
        for resource in resources:
            name = f"{resource['name']}.{group}".rstrip(".")
            if "/" in name or name in counts or not {"list", "watch"} <= set(resource["verbs"]):
                continue
            try:
                counts[name] = _count(get, f"{base}/{resource['name']}")
            except Refusal as error:
                if "conversion webhook" not in str(error):
                    raise OperationError(f"its API server cannot read the {name}: {error}") from None
                skipped.add(name)
    return {"counts": counts, "skipped": sorted(skipped - counts.keys())}


def _versions(get: Get) -> Iterator[tuple[str, str]]:
    yield "", "/api/v1"
    for group in get("/apis")["groups"]:
        if group["name"] != "events.k8s.io":  # the same objects as the events in /api/v1
            yield from ((group["name"], f"/apis/{each['groupVersion']}") for each in group["versions"])


def _count(get: Get, path: str) -> int:
    """Count objects. To send their metadata, the server decrypts and decodes them whole."""
    count = 0
    position = ""
    while True:
        page = get(f"{path}?{urlencode({'limit': PAGE, 'continue': position})}")
        count += len(page.get("items") or ())
        if not (position := page.get("metadata", {}).get("continue")):
            return count


def _check_secrets(get: Get) -> None:
    try:
        _count(get, "/api/v1/secrets")
    except Refusal as error:
        if _UNDECRYPTABLE.search(str(error)):
            raise OperationError(f"its API server cannot decrypt the Secrets: {error}") from None


def _client(kubeconfig: Path) -> Get:
    document: Any = load_yaml(kubeconfig.read_text())
    cluster = document["clusters"][0]["cluster"]
    user = document["users"][0]["user"]
    context = ssl.create_default_context(cadata=b64decode(cluster["certificate-authority-data"]).decode())
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Kubernetes' authorities lack extensions that it demands
    with tempfile.NamedTemporaryFile(dir="/run", buffering=0) as file:
        file.write(b64decode(user["client-certificate-data"]) + b64decode(user["client-key-data"]))
        context.load_cert_chain(file.name)
    port = urlsplit(cluster["server"]).port

    def get(path: str) -> Any:
        with closing(http.client.HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT, context=context)) as connection:
            connection.request("GET", path, headers={"Accept": _METADATA if "?" in path else "application/json"})
            response = connection.getresponse()
            text = response.read().decode(errors="replace")
        if response.status != http.client.OK:
            raise Refusal(response.status, text)
        return json.loads(text) if text.startswith("{") else text

    return get

"""The operator's kubectl. It makes requests from the laptop's network, and starts no process for them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from http.client import HTTPException
from typing import Any

from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.terminal import Terminal

OBJECTS = "/api/v1/namespaces/default/configmaps"
OBJECT_PREFIX = "item-"
DEPLOYED_PREFIX = "deployed-"


class ApiUnavailable(Exception):
    """The API server did not answer a request with success."""


class KubernetesApi:
    """Uses the kubeconfig from `kairos get-kubeconfig`, and fetches it again after a failure."""

    def __init__(self, laptop: Host, terminal: Terminal) -> None:
        self._laptop = laptop
        self._terminal = terminal
        self._administrator: Administrator | None = None

    async def ask(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Return the answer to a request. Raises ApiUnavailable."""
        administrator = self._administrator or await self._fetch_kubeconfig()
        self._administrator = None
        try:
            status, text = await self._laptop.machine.call(partial(_request, administrator, method, path, body))
        except (OSError, HTTPException) as error:
            raise ApiUnavailable(f"{administrator.server}: {error}") from None
        if status >= 300:
            raise ApiUnavailable(f"{method} {path}: {status} {text[:200]}")
        self._administrator = administrator
        return json.loads(text)

    def forget_kubeconfig(self) -> None:
        """Fetch the kubeconfig again for the next request."""
        self._administrator = None

    async def _fetch_kubeconfig(self) -> Administrator:
        if not (text := await self._terminal.read("get-kubeconfig")):
            raise ApiUnavailable("`kairos get-kubeconfig` fails")
        file = self._laptop.machine.path("/run/kubeconfig")
        file.touch(0o600)
        file.write_text(text)
        return Administrator.read(file)


def _request(to: Administrator, method: str, path: str, body: Mapping[str, Any] | None) -> tuple[int, str]:
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    return to.ask(method, path, body, headers={"Content-Type": kind})

"""The administrator's kubeconfig, as k3s writes it, and a client that uses it."""

from __future__ import annotations

import base64
import http.client
import json
import os
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from kairos_core.system.tls import load_certificate
from kairos_testing.k3s.pair import Pair

_TEMPLATE = """apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: {authority}
    server: {server}
  name: default
contexts:
- context:
    cluster: default
    user: default
  name: default
current-context: default
kind: Config
preferences: {{}}
users:
- name: default
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
"""


def format_kubeconfig(server: str, authority: str, client: Pair) -> str:
    return _TEMPLATE.format(
        server=server,
        authority=_encoded(authority),
        certificate=_encoded(client.certificate),
        key=_encoded(client.key),
    )


@dataclass(frozen=True, slots=True)
class Administrator:
    """The content of an administrator's kubeconfig: the API server, its CA, and the client certificate."""

    server: str
    authority: str
    client: str = field(repr=False)

    @classmethod
    def read(cls, file: Path) -> Administrator:
        """Read a kubeconfig. Raises OSError."""
        import yaml  # imported here: servers and agents start without it

        document = yaml.safe_load(file.read_text())
        cluster = document["clusters"][0]["cluster"]
        user = document["users"][0]["user"]
        if "exec" in user:
            client = _run_credential_plugin(user["exec"])
        else:
            client = _decoded(user["client-certificate-data"]) + _decoded(user["client-key-data"])
        return cls(cluster["server"], _decoded(cluster["certificate-authority-data"]), client)

    def ask(
        self, method: str, path: str, body: Mapping[str, Any] | None = None, *, headers: Mapping[str, str] | None = None
    ) -> tuple[int, str]:
        """Send a request to the API server, and return the response's status and text. Raises OSError."""
        context = ssl.create_default_context(cadata=self.authority)
        load_certificate(context, self.client.encode())
        parts = urlsplit(self.server)
        connection = http.client.HTTPSConnection(parts.hostname or "", parts.port, timeout=5, context=context)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers or {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()


def _run_credential_plugin(entry: Mapping[str, Any]) -> str:
    """Run the command of an `exec` entry, and return the certificate and key that it prints. Raises OSError."""
    import subprocess

    environment = os.environ | {each["name"]: each["value"] for each in entry.get("env") or ()}
    done = subprocess.run([entry["command"], *entry["args"]], env=environment, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise OSError(f"exec: executable {entry['command']} failed with exit code {done.returncode}")
    status = json.loads(done.stdout)["status"]
    return str(status["clientCertificateData"] + status["clientKeyData"])


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _decoded(text: str) -> str:
    return base64.b64decode(text).decode()

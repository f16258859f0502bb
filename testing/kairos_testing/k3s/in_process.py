"""Runs the fake API server in a thread, for tests of code that reads and writes Kubernetes objects."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import ThreadingHTTPServer
from pathlib import Path

from kairos_testing.k3s.api import Api
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.k3s.kubeconfig import format_kubeconfig
from kairos_testing.k3s.listener import listen
from kairos_testing.k3s.store import Store


@contextmanager
def api_server(directory: Path) -> Iterator[str]:
    """Serve an empty cluster on a free port of loopback, and yield the administrator's kubeconfig."""
    with serve_api(directory) as (_, kubeconfig):
        yield kubeconfig


@contextmanager
def serve_api(directory: Path) -> Iterator[tuple[ThreadingHTTPServer, str]]:
    """Like `api_server`, but yield the listener too."""
    api = Api(Store(directory / "state.json", shared=False), "master", ("", ""), grace=1.0)
    servers = new_authority("server")
    clients = new_authority("client")
    servers.save(directory, "server-ca")
    clients.save(directory, "client-ca")
    issue(servers, "k3s", "k3s", ["127.0.0.1"]).save(directory, "serving-kube-apiserver")
    administrator = issue(clients, "system:admin", "system:masters")
    with listen("127.0.0.1", 0, api, directory) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.02,), daemon=True).start()
        try:
            url = f"https://127.0.0.1:{listener.server_port}"
            yield listener, format_kubeconfig(url, servers.certificate, administrator)
        finally:
            listener.shutdown()

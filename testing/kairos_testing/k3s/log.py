"""Writes the fake k3s log to standard error or to the file of `--log`.

Source: k3s-io/k3s, pkg/cli/cmds/log_linux.go.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path

# In virtual time all processes share the modules, but each has its own environment.
_FILE = "KAIROS_FAKE_LOG"
_ONLY_FILE = "KAIROS_FAKE_LOG_ONLY"


class Fatal(Exception):
    """A fatal error of k3s; the message is its last log line."""


class Shutdown(Fatal):
    """An exception that shuts down a running fake k3s. Its message is logged as an error, and the exit code is 0."""


def log(level: str, message: str) -> None:
    """Write one line as k3s does: time, level and message."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    _write(f'time="{stamp}" level={level} msg={json.dumps(message, ensure_ascii=False)}\n')


def log_server_start() -> None:
    """Write some of the errors that every healthy server of k3s v1.36.3 logs while it starts."""
    log("error", "Sending HTTP/1.1 503 response to 127.0.0.1:54616: runtime core not ready")
    _log_kubernetes_error("options.go:205", "The manifest file is empty, ignoring.")
    failure = 'Unable to perform initial Kubernetes service initialization: namespaces "default" not found'
    _log_kubernetes_error("controller.go:95", failure)


def log_kubelet_start(node: str) -> None:
    """Write some of the errors that every healthy kubelet of k3s v1.36.3 logs while it starts."""
    log("info", f"Running kubelet --hostname-override={node}")
    missing = json.dumps(f'node "{node}" not found')
    for place, message, error in (
        ("kubelet_node_status.go:396", "Error getting the current node from lister", missing),
        ("kubelet.go:3516", "Unable to register mirror pod because node is not registered yet", missing),
        ("kubelet.go:2646", "Skipping pod synchronization", '"PLEG is not healthy: pleg has yet to be successful"'),
    ):
        _log_kubernetes_error(place, f'"{message}" err={error}')


def _log_kubernetes_error(place: str, message: str) -> None:
    """Write a line in the format of k8s.io/klog, which the components of Kubernetes use."""
    _write(f"E{time.strftime('%m%d %H:%M:%S', time.gmtime())}.000000 {os.getpid():7} {place}] {message}\n")


def log_to_file(file: str, *, also_to_stderr: bool) -> None:
    """Append all later lines of this process to a file, including the last one of a fatal error."""
    os.environ[_FILE] = file
    if not also_to_stderr:
        os.environ[_ONLY_FILE] = "1"


def _write(line: str) -> None:
    if file := os.environ.get(_FILE):
        try:
            Path(file).parent.mkdir(parents=True, exist_ok=True)
            with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "w") as stream:
                stream.write(line)
        except OSError:  # k3s reports no such error
            return
    if _ONLY_FILE not in os.environ:
        sys.stderr.write(line)
        sys.stderr.flush()

"""kubectl gets its credential without the application, but only while the command would give the same answer."""

import json
import os
import socketserver
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from kairos_app.api.client import WARNING_HEADER
from kairos_app.api.clusters import selected_cluster
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.cli import kairos
from kairos_app.cli.kubectl.exec_entry import credential_file
from kairos_app.credential_shortcut import find_credential, shortcut_file
from kairos_testing.agents import Network

KEY = "the private key"


class Bridge(BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps({"problem": self.server.problem}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        if self.server.warning:
            self.send_header(WARNING_HEADER, self.server.warning)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def save_credential(file, renew_at):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps({"status": {"clientKeyData": KEY}, "renew_at": renew_at}))


@pytest.fixture
def laptop(tmp_path_factory, monkeypatch):
    """A laptop with a bridge, on which the command has run once."""
    home = tmp_path_factory.mktemp("home")
    for name in ("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(home))
    (home / "kairos").mkdir()
    (home / "kairos/kairos.yaml").write_text(Network.new(1).cloud_config())
    cluster = selected_cluster()
    save_credential(credential_file(cluster), time.time() + 3600)
    monkeypatch.setattr(ClusterBridge, "ensure_running", lambda _: f"unix://{home}/socket")
    monkeypatch.setattr(ClusterBridge, "wait_for_nodes", lambda *_: True)
    with socketserver.UnixStreamServer(f"{home}/socket", Bridge) as server:
        server.problem = server.warning = ""
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            result = CliRunner().invoke(kairos, ["credential", f"--cluster={cluster.name}"], catch_exceptions=False)
            yield SimpleNamespace(home=home, cluster=cluster, bridge=server, printed=result.output)
        finally:
            server.shutdown()


def without_expiry(text):
    credential = json.loads(text)
    del credential["status"]["expirationTimestamp"]
    return credential


def test_the_second_call_prints_the_same_without_loading_the_application(laptop):
    program = "import sys, kairos_app.entry_point as e; e.main(); assert not {'click', 'kairos_core'} & {*sys.modules}"
    command = (sys.executable, "-c", program, "credential", f"--cluster={laptop.cluster.name}")
    printed = subprocess.check_output(command, text=True)
    assert without_expiry(printed) == without_expiry(laptop.printed)
    assert KEY in printed
    assert KEY not in Path(shortcut_file(laptop.cluster.name)).read_text()


CHANGES = {
    "the cluster's file has changed": lambda it: it.cluster.file.write_text(Network.new(1).cloud_config() + "\n"),
    "the cluster's file is gone": lambda it: it.cluster.file.unlink(),
    "the credential has changed": lambda it: save_credential(credential_file(it.cluster), 0),
    "the bridge has stopped": lambda it: os.remove(it.home / "socket"),
    "the bridge reaches no master": lambda it: setattr(it.bridge, "problem", "no master"),
    "the bridge has a warning": lambda it: setattr(it.bridge, "warning", "two clusters"),
    "the shortcut is damaged": lambda it: Path(shortcut_file(it.cluster.name)).write_text("[1]"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_the_command_itself_runs_if(laptop, change):
    assert find_credential(laptop.cluster.name)
    CHANGES[change](laptop)
    assert find_credential(laptop.cluster.name) == ""


def test_the_command_itself_runs_when_the_certificate_is_due_for_renewal(laptop, monkeypatch):
    later = time.time() + 3601
    monkeypatch.setattr(time, "time", lambda: later)
    assert find_credential(laptop.cluster.name) == ""

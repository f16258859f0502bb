"""Commands do not use a socket, a port or a directory of another local user, unless --api names it.

Nor does the API answer such a user.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from kairos_app.api import agent_address
from kairos_app.api import client as client_module
from kairos_app.api.agent_address import Endpoint, find_endpoints
from kairos_app.api.client import ApiClient
from kairos_app.api.client_errors import AgentError
from kairos_app.api.socket_owner import listener_owner
from kairos_core.system.files import make_private_directory
from kairos_sdk.system import directories
from kairos_testing.macos import MACOS
from kairos_testing.served import served_node

pytestmark = pytest.mark.system

OTHER = 61235


@contextmanager
def as_user(user: int) -> Iterator[None]:
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)


@contextmanager
def unix_server(path: Path, user: int) -> Iterator[socket.socket]:
    """Yield a socket whose file is root's, but on which `user` listens."""
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path))
        with as_user(user):
            server.listen()
        yield server


def tcp_server(user: int, host: str = "127.0.0.1") -> socket.socket:
    with as_user(user):
        return socket.create_server((host, 0))


def received(server: socket.socket) -> bytes:
    with server.accept()[0] as connection:
        return connection.recv(1000)


@pytest.fixture(autouse=True)
def alone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("SUDO_UID", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def test_default_endpoints_of_another_user_get_no_request(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with unix_server(tmp_path / "s", OTHER) as unix, tcp_server(OTHER) as tcp:
        defaults = (f"unix://{tmp_path}/s", f"127.0.0.1:{tcp.getsockname()[1]}")
        monkeypatch.setattr(agent_address, "DEFAULT_ENDPOINTS", defaults)
        monkeypatch.setattr("kairos_app.api.client.is_unconfigured", lambda: False)  # that error names no endpoint
        with pytest.raises(AgentError, match="--api") as caught:
            ApiClient(None, {"KAIROS_API_TOKEN": "secret"}).get("status")
        assert str(caught.value).count(f"belongs to another user, with the ID {OTHER}") == 2
        assert received(unix) == received(tcp) == b""


def test_another_users_socket_is_used_if_it_is_named_or_that_user_ran_sudo(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = str(tmp_path / "s")
    with unix_server(Path(path), OTHER):
        with closing(find_endpoints(path, {})[0].connection(1.0)) as named:
            named.connect()
            assert named.sock.getpeername() == path
        monkeypatch.setenv("SUDO_UID", str(OTHER))
        with closing(Endpoint.parse(path).connection(1.0)) as found:
            found.connect()
            assert found.sock.getpeername() == path


@pytest.mark.parametrize(("user", "error"), [(0, ""), (OTHER, "belongs to another user")])
def test_the_user_is_also_checked_on_macos(user: int, error: str, tmp_path: Path) -> None:
    code = f"from kairos_app.api.agent_address import Endpoint; Endpoint('{tmp_path}/s', None).connection(9).connect()"
    with unix_server(tmp_path / "s", user):
        done = subprocess.run(
            [sys.executable, "-c", code], env={**os.environ, **MACOS}, capture_output=True, text=True, check=False
        )
    assert (bool(done.returncode), error in done.stderr) == (bool(error), True), done.stderr


def test_the_token_file_is_not_sent_to_another_users_port(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret")
    monkeypatch.setattr(client_module, "TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setattr(client_module, "ANSWER_TIMEOUT", 0.01)
    for user in (0, OTHER):
        with tcp_server(user) as server:
            with pytest.raises(AgentError, match="has not answered"):
                ApiClient(f"127.0.0.1:{server.getsockname()[1]}", {}).get("status")
            assert (b"Bearer secret" in received(server)) == (user == 0)


def test_the_owner_of_a_port_is_that_of_the_listener_for_the_address() -> None:
    with tcp_server(OTHER, "127.0.0.2") as theirs, socket.create_server(("127.0.0.1", theirs.getsockname()[1])):
        port = theirs.getsockname()[1]
        assert [listener_owner(f"127.0.0.{last}", port) for last in (1, 2, 3)] == [0, OTHER, None]


@pytest.mark.parametrize("kind", ["directory", "link", "open to all"])
def test_a_runtime_directory_that_is_not_private_is_avoided(
    kind: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(directories, "is_root", lambda: False)  # root's spare directory is not below tmp_path
    environment = {"XDG_RUNTIME_DIR": str(tmp_path), "XDG_STATE_HOME": str(tmp_path / "state")}
    usual, spare = tmp_path / "kairos", tmp_path / "state/kairos/run"
    assert directories.runtime_directory(environment) == usual
    if kind == "link":
        usual.symlink_to(tmp_path)
    else:
        usual.mkdir()
    if kind == "open to all":
        usual.chmod(0o777)
    else:
        os.lchown(usual, OTHER, OTHER)
        with pytest.raises(PermissionError, match="belongs to another user"):
            make_private_directory(usual)
    assert directories.runtime_directory(environment) == spare
    make_private_directory(spare)
    usual.rename(tmp_path / "gone")
    assert directories.runtime_directory(environment) == spare, "a bridge that runs there must still be found"


def test_no_bridge_is_searched_in_another_users_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(agent_address, "is_root", lambda: False)  # root's bridges are in /run
    for name in ("kairos-mine", "kairos-theirs"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "api.sock").touch()
    os.chown(tmp_path / "kairos-theirs", OTHER, OTHER)
    assert agent_address.bridge_sockets({"XDG_RUNTIME_DIR": str(tmp_path)}) == [tmp_path / "kairos-mine/api.sock"]


@pytest.mark.parametrize(("user", "sudo_user", "status"), [(0, "", 200), (OTHER, "", 401), (OTHER, str(OTHER), 200)])
def test_the_api_lets_no_other_user_read(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, user: int, sudo_user: str, status: int
) -> None:
    monkeypatch.setenv("SUDO_UID", sudo_user)
    with served_node(tmp_path) as node:
        with as_user(user):
            client = socket.socket()
        with client:
            client.connect(("127.0.0.1", node.port))
            client.sendall(b"GET /api/v1/machines HTTP/1.0\r\nHost: localhost\r\n\r\n")
            assert int(client.recv(100).split()[1]) == status

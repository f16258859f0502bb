"""Real agents on loopback: built-in plugins can be disabled, and an outside plugin adds a route and a peer service."""

import json
import os
import random
import re
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.app import route_table
from kairos_app.api.route import Route
from kairos_core import PluginError
from kairos_core.crypto.token import format_token, new_token
from kairos_core.registry.providers import Kind, Provider
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_testing.ports import free_port

TOKEN = format_token(new_token(random.Random(1).choice))

PLUGIN = """
    from kairos_core import PeerId, PeerService, hookimpl
    from kairos_app.api.route import Route, json_response

    class Greeter(PeerService):
        async def serve(self, stream, host):
            await stream.send(f"{host.me.name} greets {stream.peer}".encode())

    async def greet(call):
        stream = await call.control.open_stream(PeerId.parse(call.parameters["peer"]), call.query["service"])
        try:
            return json_response((await stream.receive()).hex())
        finally:
            await stream.close()

    @hookimpl
    def register_peer_service(register):
        register("greeter", Greeter)

    @hookimpl
    def register_routes(register):
        register("greeter", lambda: [Route("POST", "/api/v1/greet/{peer}", greet, "Greet a peer", str)])
"""

HOW_TO = (Path(__file__).parents[2] / "docs/how-to/write-a-plugin.md").read_text()
SPACE = re.findall(r"```python\n(.*?)```", HOW_TO, re.DOTALL)[0]
"""The manual's example of a job, a peer service and a route."""


def ask(endpoint, method, path):
    with closing(Endpoint.parse(endpoint).connection(30)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        body = response.read()
        return response.status, json.loads(body) if "json" in response.getheader("content-type") else body


def start(stack, directory, name, p2p, api):
    """Start a bridge without discovery or networks, with only the job `space`, and return the endpoint of its API."""
    plugins = {"discovery": [], "networks": [], "jobs": ["space"], **p2p.pop("plugins", {})}
    p2p = {"network_token": TOKEN, "role": "none", "dns": False, "plugins": plugins, **p2p}
    (directory / f"{name}.yaml").write_text("#cloud-config\n" + json.dumps({"hostname": name, "p2p": p2p}))
    argv = [sys.executable, "-m", "kairos_app.cli", "bridge", "-c", f"{name}.yaml", "--run-dir", str(directory / name)]
    argv += ["--api", api]
    environment = {**os.environ, "PYTHONPATH": str(directory / "site")}
    process = stack.enter_context(subprocess.Popen(argv, cwd=directory, env=environment))
    stack.callback(process.terminate)
    endpoint = f"unix://{directory / name / 'api.sock'}"
    while process.poll() is None:
        with suppress(FileNotFoundError, ConnectionRefusedError):
            ask(endpoint, "GET", "/api/v1/status")
            return endpoint
        time.sleep(0.05)
    raise AssertionError(f"{name} has exited")


@pytest.mark.smoke("third-party plugins", "edgevpn_api")
@pytest.mark.system
def test_an_agent_runs_a_third_party_plugin_with_built_in_plugins_disabled(install, tmp_path):
    install("acme-greeter", PLUGIN)
    install("acme-space", SPACE)
    port, api = free_port(), f"127.0.0.1:{free_port()}"
    with ExitStack() as stack:
        off = {"plugins": {"disabled": ["dashboard", "edgevpn_api", "forward"]}, "transport": {"port": port}}
        bare = start(stack, tmp_path, "bare", off, f"127.0.0.1:{free_port()}")
        seeded = {"peers": [f"127.0.0.1:{port}"], "transport": {"port": 0}}
        full = start(stack, tmp_path, "full", seeded, api)
        for path in ("/", "/main.js", "/api/summary", "/api/ledger"):
            assert (ask(full, "GET", path)[0], ask(bare, "GET", path)[0]) == (200, 404)
        assert ask(bare, "GET", "/api/v1/overview")[0] == 404
        paths = ask(bare, "GET", "/api/v1/openapi.json")[1]["paths"]
        assert "/api/v1/greet/{peer}" in paths
        assert "/api/summary" not in paths

        while any(sum(each["alive"] for each in ask(end, "GET", "/api/v1/machines")[1]) < 2 for end in (bare, full)):
            time.sleep(0.05)
        bare_id, full_id = (ask(end, "GET", "/api/v1/status")[1]["me"]["peer"] for end in (bare, full))
        greet = f"/api/v1/greet/{bare_id}?service="
        assert ask(full, "POST", greet + "greeter") == (200, f"bare greets {full_id}".encode().hex())
        assert ask(api, "POST", greet + "greeter")[1]["error"]["code"] == "token_needed"
        status, answer = ask(full, "POST", greet + "logs")
        assert (status, answer["error"]["code"]) == (503, "transport")
        assert "no such service" in answer["error"]["message"]
        # The last byte of the RESET frame is the reason: 6 is DISABLED, and 3 is NO_VPN, which only the plugin sends.
        assert ask(full, "POST", greet + "forward") == (200, "050000000000000006")
        assert ask(bare, "POST", f"/api/v1/greet/{full_id}?service=forward") == (200, "050000000000000003")

        while None in (space := ask(full, "GET", "/api/v1/space/bare")[1]).values():  # until both jobs have measured
            time.sleep(0.05)
        assert {key: type(value) for key, value in space.items()} == {"here": int, "there": int}
        assert b"\nkairos_space_free_bytes " in ask(full, "GET", "/metrics")[1]


@pytest.mark.parametrize(("name", "path"), [("dashboard", "/"), ("edgevpn_api", "/api/summary")])
def test_disabling_a_plugin_removes_only_its_own_routes(name, path):
    paths = {route.path for route in route_table(load_plugins([name]))}
    assert paths & {"/", "/api/summary", "/api/v1/status"} == {"/", "/api/summary", "/api/v1/status"} - {path}


def registry(**routes):
    return PluginRegistry((), [Provider(Kind.ROUTES, name, each.copy, {}, name, "1") for name, each in routes.items()])


def test_a_plugin_cannot_replace_an_api_route_of_the_core_or_another_plugin(caplog):
    status, shared, own = (Route("GET", path, print, "") for path in ("/api/v1/status", "/shared", "/own"))
    table = route_table(registry(one=[status, shared], two=[shared, own]))
    assert [route for route in table if route.handler is print] == [own]
    assert "ignoring the API route GET /api/v1/status of the plugin one" in caplog.text


@pytest.mark.parametrize("route", ["/text", Route("GET", "relative", print, "")])
def test_the_error_for_an_invalid_route_names_the_plugin(route):
    with pytest.raises(PluginError, match="the API route list 'acme' contains"):
        route_table(registry(acme=[route]))

"""`kairos forward` as the user `nobody` on a machine without a TUN device."""

from __future__ import annotations

import asyncio
import secrets
import signal
import sys
import time
from pathlib import Path

import pytest
import yaml

from kairos_app.cli.operator_key import format_phrase
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.token import format_token, new_token
from kairos_testing.agents import Network, launch, until
from kairos_testing.lab import Lab, Process

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]

AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "as_nobody.sh"), "rm /dev/net/tun")
SERVER = """
import socket, sys
listener = socket.create_server((sys.argv[1], 5432))
print("listening", flush=True)
while True:
    with listener.accept()[0] as connection:
        print("accepted", flush=True)
        connection.sendall(connection.makefile("rb").read()[::-1])
"""
CLIENT = """
import os, socket
connection, payload = socket.create_connection(("127.0.0.1", 5432)), os.urandom(20_000_000)
connection.sendall(payload)
connection.shutdown(socket.SHUT_WR)
assert connection.makefile("rb").read() == payload[::-1]
"""
IDLE_CLIENT = "import socket; socket.create_connection(('127.0.0.1', 5432)).recv(1)"


async def says(process: Process, words: str, times: int = 1) -> None:
    began = time.monotonic()
    while (said := process.last_lines(50)).count(words) < times:
        assert time.monotonic() < began + 90, said
        await asyncio.sleep(0.1)
    print(f"{words!r} after {time.monotonic() - began:.1f} s")


@pytest.mark.thorough
async def test_a_rootless_port_forward_survives_a_closed_port_or_power_cut_on_its_target(lab: Lab) -> None:
    node, laptop, network = await lab.add("node"), await lab.add("laptop"), Network.new(1)
    agents, token = await launch([node], network, role="none"), {"KAIROS_TOKEN": network.token}
    await until(agents, lambda seen: seen[0]["me"]["address"], 90, "a VPN")
    command = (*AS_NOBODY, sys.base_prefix, "kairos", "forward", "--dht=false")
    forward = await laptop.start(*command, "node:5432", "--timeout=0", env=token)
    await says(forward, "Forwarding 127.0.0.1:5432 to node:5432")
    assert "Uid:\t65534" in Path(f"/proc/{await forward.pid()}/status").read_text()
    unknown = await laptop.run(*command, "nod:5433", env=token, check=False, timeout=90)
    assert unknown.code == 1
    assert "Waiting for nod:5433: no machine is named 'nod'. Did you mean node?" in unknown.stderr
    assert "add --timeout 5m" in unknown.stderr

    private = await node.start(sys.executable, "-c", SERVER, "127.0.0.1", log="private")
    await says(private, "listening")
    assert "ConnectionResetError" in (await laptop.run(sys.executable, "-c", IDLE_CLIENT, check=False)).stderr
    await says(forward, "nothing listens on this port of its VPN address")
    await private.kill()

    server = await node.start(sys.executable, "-c", SERVER, "")
    await says(server, "listening")
    await laptop.run(sys.executable, "-c", CLIENT)
    assert (await agents[0].status())["warnings"] == []

    idle = await laptop.start(sys.executable, "-c", IDLE_CLIENT)
    await says(server, "accepted", 2)
    await node.power_off()
    await says(idle, "ConnectionResetError")
    await node.power_on()
    await agents[0].start()
    await says(await node.start(sys.executable, "-c", SERVER, ""), "listening", 2)
    await says(forward, "is reachable again")
    await laptop.run(sys.executable, "-c", CLIENT)

    assert await forward.kill(signal.SIGINT) == 0
    print(forward.last_lines())
    assert "Traceback" not in forward.log.read_text()
    await until(agents, lambda seen: len(seen[0]["machines"]) == 1, 30, "the forward has left")


@pytest.mark.smoke("forward")
async def test_forward_needs_no_token_while_a_rootless_bridge_runs(lab: Lab) -> None:
    node, laptop, network = await lab.add("node"), await lab.add("laptop"), Network.new(1)
    agents, session = await launch([node], network, role="none"), {"XDG_RUNTIME_DIR": "/run/user"}
    kairos = (*AS_NOBODY, sys.base_prefix, "kairos")
    await laptop.run("install", "-d", "-m700", "-o65534", "/run/user")
    bridge = await laptop.start(*kairos, "bridge", "--dht=false", env=session | {"KAIROS_TOKEN": network.token})
    await until(agents, lambda seen: seen[0]["me"]["address"] and len(seen[0]["machines"]) == 2, 90, "a bridge")
    await says(await node.start(sys.executable, "-c", SERVER, ""), "listening")

    for run, stop in enumerate((signal.SIGKILL, signal.SIGINT)):  # the bridge releases the port after each run
        forward = await laptop.start(*kairos, "forward", "node:5432", env=session, log=f"forward-{run}")
        await says(forward, "Forwarding 127.0.0.1:5432 to node:5432")
        await laptop.run(sys.executable, "-c", CLIENT)
        busy = await laptop.run(*kairos, "forward", "node:5432", env=session, check=False)
        assert "Address already in use" in busy.stderr
        code = await forward.kill(stop)
    assert code == 0
    unknown = await laptop.run(*kairos, "forward", "nod:5432", env=session, check=False)
    assert (unknown.code, "Did you mean node?" in unknown.stderr) == (1, True)
    assert "Traceback" not in bridge.log.read_text()


@pytest.mark.thorough
async def test_a_forwarded_connection_survives_secret_rotation_if_its_client_stays_a_member(lab: Lab) -> None:
    node, laptop, seed = await lab.add("node"), await lab.add("laptop"), secrets.token_bytes(32)
    network = Network(1, token=format_token(new_token(secrets.choice, quorum=1, operator=Identity(seed).peer_id)))
    environment = {"KAIROS_TOKEN": network.token, "KAIROS_OPERATOR_KEY": "/run/operator.key"}
    node.path("/run/operator.key").write_text(format_phrase(seed))
    await launch([node], network, role="none")
    server = await node.start(sys.executable, "-c", SERVER, "")
    command = ("kairos", "forward", "--dht=false", "--state=/run/state", "node:5432")
    forward = await laptop.start(*command, "--timeout=0", env=environment)
    await says(forward, "Forwarding")
    await says(server, "listening")
    idle = await laptop.start(sys.executable, "-c", IDLE_CLIENT)
    await says(server, "accepted")

    await node.run("kairos", "rotate", "--yes", env=environment, timeout=90)
    with pytest.raises(TimeoutError):
        await idle.wait(2)
    await node.run("kairos", "rotate", "--yes", "--without", "forward-laptop", env=environment, timeout=90)
    await says(idle, "ConnectionResetError")
    await forward.kill(signal.SIGTERM)
    again = await laptop.run(*command, "--timeout=10", env=environment, check=False, timeout=90)
    assert "this token is not enough" in again.stderr


async def start_pod(lab: Lab, name: str, manifest: str) -> Process:
    """Run the command of a manifest's pod on a blank machine."""
    secret, deployment, _ = yaml.safe_load_all(manifest)
    [container] = deployment["spec"]["template"]["spec"]["containers"]
    machine = await lab.add(name)
    await machine.run("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")
    machine.path("/etc/kairos").mkdir(exist_ok=True)
    for file, text in secret["stringData"].items():
        machine.path(f"/etc/kairos/{file}").write_text(text)
    return await machine.start(*container["command"], env={each["name"]: each["value"] for each in container["env"]})


@pytest.mark.thorough
async def test_a_forwarding_pod_that_is_replaced_after_a_secret_rotation_is_still_a_member(lab: Lab) -> None:
    node = await lab.add("node")
    network = Network.new(1, operator=True)
    environment = {"KAIROS_TOKEN": network.token, "KAIROS_OPERATOR_KEY": "/run/operator.key"}
    node.path("/run/operator.key").write_text(network.operator_key)
    await until(await launch([node], network, role="none"), lambda seen: seen[0]["me"]["address"], 90, "a VPN")
    command = ("kairos", "forward", "node:5432", "--dht=false", f"--peer={node.ipv4}:7373", "--manifest", "--image=x")
    manifest = (await node.run(*command, env=environment, timeout=90)).stdout
    first = await start_pod(lab, "first", manifest)
    await says(first, "Forwarding")
    await node.run("kairos", "rotate", "--yes", env=environment, timeout=90)
    await first.kill(signal.SIGTERM)
    await says(await start_pod(lab, "second", manifest), "Forwarding")

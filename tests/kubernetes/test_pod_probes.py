"""The probes, as BusyBox runs them against a server on loopback."""

import asyncio
import socket
import subprocess

from kairos_sdk.kubernetes.probes import ingress_probe, page_probe, read_results, script_of


async def answer(reader, writer):
    request = await reader.readuntil(b"\r\n\r\n")
    if b"/mark" not in request:
        writer.write(b"HTTP/1.0 200 OK\r\n\r\nnode-1\n")
    elif b"Host: known.invalid" in request:
        writer.write(b"HTTP/1.0 200 OK\r\n\r\nserved\n")
    elif b"Host: 127.0.0.1\r" in request:
        writer.write(b"HTTP/1.0 308 Permanent Redirect\r\nLocation: https://127.0.0.1:0/mark\r\n\r\n")
    else:
        writer.write(b"HTTP/1.0 200 OK\r\n\r\nanother application\n")
    writer.close()


async def test_a_probe_passes_only_on_the_expected_answer():
    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        probes = {
            "any node": page_probe(address),
            "its node": page_probe(address, "node-1", is_large=False),
            "another node": page_probe(address, "$(echo node-1)"),
            "ingress": ingress_probe(address, "known.invalid"),
            "redirect": ingress_probe(address, "127.0.0.1"),
            "another application": ingress_probe(address, "other.invalid"),
        }
        command = ("busybox", "sh", "-c", script_of(probes))
        shell = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        output, _ = await shell.communicate()
    results = read_results(probes, output.decode())
    assert [name for name in probes if not results[name]] == ["another node", "another application"]


def test_the_script_ends_and_closes_its_output_although_a_probe_does_not_end():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        probes = {"hung": f"busybox wget -Y off -qO- http://127.0.0.1:{silent.getsockname()[1]}", "slow": "sleep 1"}
        command = ("busybox", "sh", "-c", script_of(probes))
        done = subprocess.run(command, capture_output=True, text=True, timeout=20, check=True)
    assert read_results(probes, done.stdout) == {"hung": False, "slow": True}

"""Machines pass k3s on. The program runs on loopback here, and on real machines in the system tests."""

import hashlib
import json
import random
import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest
from kairos_deploy import neighbor_copy
from kairos_deploy.facts import Facts
from kairos_deploy.k3s_copies import are_neighbors

FILES = {"k3s": random.Random(1).randbytes(700_000), "empty": b"", "images.tar": b"private images"}
TASK = {
    "address": "127.0.0.1",
    "key": "11" * 32,
    "files": [(name, len(content), hashlib.sha256(content).hexdigest()) for name, content in FILES.items()],
}


def start(step, directory, **changes):
    directory.mkdir(exist_ok=True)
    task = directory.with_suffix(f".{step}")
    task.write_text(json.dumps(TASK | changes))
    command = (sys.executable, "-I", neighbor_copy.__file__, step)
    with task.open() as given:
        return subprocess.Popen(command, cwd=directory, stdin=given, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def offer(directory):
    return int(start("offer", directory).communicate(timeout=30)[0])


def result(process):
    errors = process.communicate(timeout=30)[1]
    return process.returncode, errors.decode().strip()


def fill(directory, files):
    directory.mkdir(exist_ok=True)
    for name, content in files.items():
        (directory / name).write_bytes(content)


def content_of(directory):
    return {file.name: file.read_bytes() for file in directory.iterdir()}


def test_files_pass_along_a_chain_that_starts_before_they_arrive(tmp_path):
    first, second, third = (tmp_path / name for name in ("first", "second", "third"))
    takers = [start("take", second, port=offer(first)), start("take", third, port=offer(second))]
    fill(first, FILES)
    assert list(map(result, takers)) == [(0, "")] * 2
    assert content_of(second) == content_of(third) == FILES


def test_a_damaged_file_is_refused(tmp_path):
    fill(tmp_path / "first", FILES | {"images.tar": b"PRIVATE IMAGES"})
    taker = start("take", tmp_path / "second", port=offer(tmp_path / "first"))
    assert result(taker) == (1, "images.tar was damaged in transit")


def test_a_connection_without_the_key_gets_nothing_and_does_not_use_up_the_offer(tmp_path):
    fill(tmp_path / "first", FILES)
    port = offer(tmp_path / "first")
    socket.create_connection(("127.0.0.1", port)).close()
    assert result(start("take", tmp_path / "keyless", port=port, key="22" * 32))[0] == 1
    assert content_of(tmp_path / "keyless") == {}
    assert result(start("take", tmp_path / "second", port=port)) == (0, "")


def machine(address, cpu="x86_64", site=""):
    network = socket.inet_aton(f"{address.rpartition('.')[0]}.0")[::-1].hex()
    report = [("machine", cpu), ("network", f"eth0 {network} 00FFFFFF")]
    if site:
        report += [("file", "/etc/kairos/site.yaml"), ("line", f"p2p: {{site: {site}}}")]
    return SimpleNamespace(name=address, facts=Facts(report), ssh=SimpleNamespace(server_address=address))


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (machine("10.0.0.12"), True),
        (machine("10.0.1.12"), False),
        (machine("10.0.0.12", cpu="aarch64"), False),
        (machine("10.0.0.12", site="shop"), False),
    ],
    ids=["same LAN", "other LAN", "other CPU", "other site"],
)
def test_only_machines_with_one_cpu_lan_and_site_share_a_copy(other, expected):
    assert are_neighbors(machine("10.0.0.11"), other) is expected

"""The benchmarks' link: packet loss, offload settings and address changes."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kairos_testing.lab import Lab, LabError

pytestmark = pytest.mark.system
BENCH = Path(__file__).parents[2] / "bench"

INITIATION = "import socket; socket.socket(2, 2).sendto(bytes([1, 0, 0, 0]).ljust(148), ('{}', 9))"
ANSWER = "import socket; socket.socket(2, 2).sendto(bytes([2, 0, 0, 0]).ljust(92), ('{}', 9))"
NO_ANSWER = "import socket; socket.socket(2, 2).sendto(bytes([4, 0, 0, 0]).ljust(92), ('{}', 9))"


@pytest.fixture
async def bench(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    monkeypatch.syspath_prepend(str(BENCH))
    from tunnels import testbed

    async with Lab() as lab:
        yield SimpleNamespace(testbed=testbed, lab=lab)


async def lost_percent(bed: Any, count: int = 500) -> int:
    words = ("ping", "-n", "-q", "-i", "0.002", "-c", str(count), "-W", "1", bed.two.ipv4)
    output = await bed.one.run(*words, check=False)
    found = re.search(r"(\d+)(?:\.\d+)?% packet loss", output.stdout)
    assert found, output
    return int(found[1])


async def offloads(machine: Any) -> dict[str, str]:
    shown = (await machine.run("ethtool", "-k", "eth0")).stdout
    return dict(re.findall(r"^\s*([\w-]+): (on|off)", shown, flags=re.MULTILINE))


async def test_frames_are_dropped_in_both_directions_at_the_requested_rate(bench: Any) -> None:
    bed = await bench.testbed.lay(bench.lab, "wire", lossy=True)
    assert await lost_percent(bed) == 0
    await bench.testbed.lose(bed, 20)
    assert 28 < await lost_percent(bed) < 44, "0.2 each way is 0.36"
    await bench.testbed.lose(bed, 0)
    assert await lost_percent(bed) == 0


async def test_the_testbed_packet_counter_counts_only_handshake_responses(bench: Any) -> None:
    bed = await bench.testbed.lay(bench.lab, "wire", lossy=True)
    await bench.testbed.lose(bed, 0)
    for text in (INITIATION, ANSWER, NO_ANSWER, ANSWER):
        await bed.two.run("python3", "-c", text.format(bed.one.ipv4))
    assert await bench.testbed.answers(bed) == 2


async def test_without_loss_the_machines_are_connected_directly(bench: Any) -> None:
    bed = await bench.testbed.lay(bench.lab, "default", lossy=False)
    assert await lost_percent(bed, 3) == 0
    assert (await bed.one.run("ping", "-n", "-c1", "-W3", bed.two.ipv6)).code == 0
    assert (await offloads(bed.one))["tcp-segmentation-offload"] == "on"
    with pytest.raises(LabError, match="lossy=True"):
        await bench.testbed.lose(bed, 1)


async def test_the_link_profile_named_wire_turns_segmentation_offload_off(bench: Any) -> None:
    bed = await bench.testbed.lay(bench.lab, "wire", lossy=False)
    for machine in bed.machines:
        found = await offloads(machine)
        wanted = ("tcp-segmentation-offload", "generic-segmentation-offload", "tx-udp-segmentation")
        assert {found[name] for name in wanted} == {"off"}
        assert found["generic-receive-offload"] == "on"


async def test_a_machine_is_reachable_only_at_its_new_address_after_roaming(bench: Any) -> None:
    bed = await bench.testbed.lay(bench.lab, "wire", lossy=True)
    await bench.testbed.roam(bed.two, 2, 102)
    assert (await bed.one.run("ping", "-n", "-c1", "-W1", "192.168.77.102")).code == 0
    assert (await bed.one.run("ping", "-n", "-c1", "-W1", bed.two.ipv4, check=False)).code != 0

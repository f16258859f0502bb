"""The file with the machines that have been masters."""

import asyncio
from unittest import mock

from kairos_fleet.backup import masters

from kairos_core import ClusterInfo, PeerId


async def test_two_tasks_do_not_write_the_file_at_the_same_time(tmp_path):
    known = masters.KnownMasters(tmp_path / "masters.json")
    known.observe(ClusterInfo(id="c", generation=1, masters=frozenset({PeerId(b"\1" * 32)})))
    with mock.patch.object(masters, "write_file", wraps=masters.write_file) as write:
        await asyncio.gather(known.save(), known.save())
    assert write.call_count == 1
    assert masters.KnownMasters(tmp_path / "masters.json").generations == known.generations

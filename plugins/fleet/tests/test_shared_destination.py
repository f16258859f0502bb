"""Several clusters keep their outside copies in one place."""

import asyncio
import re
import time
from dataclasses import asdict

import pytest
from kairos_fleet.cli.offsite_restore import cluster_file
from kairos_fleet.cli.outside_listing import list_outside
from kairos_fleet.offsite.cluster_file import seal_cluster_file, split_cluster_file
from kairos_fleet.offsite.copy import KIND, Entry
from kairos_fleet.recovery import outside

from kairos_core import Identity
from kairos_core.interfaces.extension import ClusterFileRequest
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index, IndexKey, cluster_directory, write_index
from kairos_sdk.offsite.store import Store
from kairos_testing.agents import Network

pytestmark = pytest.mark.integration

OPERATOR = Identity(b"o" * 32)
NORTH = "192.0.2.1:7373"
SOUTH = "192.0.2.2:7373"


@pytest.fixture
def nas(tmp_path, monkeypatch):
    monkeypatch.setattr(outside, "read_operator_keys", lambda: [OPERATOR])
    (tmp_path / "nas").mkdir()
    return tmp_path / "nas"


async def write_copies(nas, *names):
    """Write the copies of the shops at NORTH and SOUTH. The second one is newer."""
    async with Store(Destination(url=str(nas))) as store:
        for uid, name, peer in zip(("a" * 8, "b" * 8), names, (NORTH, SOUTH), strict=True):
            text = Network.new(1).cloud_config(network_id=name, peers=[peer])
            data, signature = split_cluster_file(seal_cluster_file(text, OPERATOR))
            source = nas.parent / "file"
            source.write_bytes(data)
            file = f"{cluster_directory(uid)}/file.age"
            entry = Entry(id=uid, file=file, time=int(time.time()), scope=uid * 4, version="v1.33.0", term="1")
            content = {"backups": [asdict(entry)], "cluster_file": {"file": file, "signature": signature.hex()}}
            files = {file: await store.put(file, source)}
            index = Index(cluster_uid=uid, kind=KIND, time=time.time(), files=files, content=content)
            await write_index(store, index, IndexKey.derive(OPERATOR, bytes(16)), None)


def fetch(place, **options):
    return cluster_file(ClusterFileRequest(destination=str(place), **options))


def test_a_cluster_is_found_and_listed_by_its_name(nas, capsys):
    asyncio.run(write_copies(nas, "north", "south"))
    assert NORTH in fetch(nas, preferred="north")
    assert SOUTH in fetch(nas, preferred="north", name="south")
    with pytest.raises(OperationError, match=r"several clusters: north, south\. Choose one with --name"):
        fetch(nas, preferred="drill")
    with pytest.raises(OperationError, match="one of these: north, south"):
        fetch(nas, name="east")
    list_outside(Destination(url=str(nas)), None, as_json=False)
    assert f"Cluster: north, with machines at {NORTH}\n" in capsys.readouterr().out


def test_the_user_chooses_among_clusters_with_one_name(nas):
    asyncio.run(write_copies(nas, "kairos", "kairos"))
    with pytest.raises(OperationError, match="Give --from one of these") as refusal:
        fetch(nas, preferred="north")
    advised = re.search(rf"(\S+): kairos, with machines at {NORTH}", str(refusal.value))[1]
    assert NORTH in fetch(advised, preferred="north")


def test_a_damaged_file_neither_selects_nor_blocks_the_other_cluster(nas):
    asyncio.run(write_copies(nas, "north", "south"))
    (nas / cluster_directory("a" * 8) / "file.age").write_bytes(b"damaged")
    with pytest.raises(OperationError, match="no valid file"):
        fetch(nas, preferred="north")
    assert SOUTH in fetch(nas, preferred="south")

"""A Node that has registered again, while kube-router's file still has its former subnet."""

import json

import pytest
from kairos_engine_k0s.former_cluster import CNI_CONFIG, former_subnet_advice
from kairos_engine_k0s.launch import HOME

from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

OLD = "10.244.1.0/24"
NEW = "10.244.4.0/24"


@pytest.mark.parametrize(
    ("used", "assigned", "has_vpn", "is_reported"),
    [
        pytest.param([OLD, NEW], [NEW], False, True, id="appended"),
        pytest.param([OLD], [NEW], True, True, id="kube-router has not restarted"),
        pytest.param([OLD], [NEW], False, False, id="an annotation may override it"),
        pytest.param([NEW, "fd42::100/120"], [NEW, "fd42:0::100/120"], True, False, id="dual stack"),
        pytest.param([], [NEW], True, False, id="kube-router is starting"),
        pytest.param([OLD], [], True, False, id="no subnet yet"),
    ],
)
def test_only_a_former_subnet_is_reported(tmp_path, used, assigned, has_vpn, is_reported):
    disk = Disk(HOME, tmp_path)
    ranges = [[{"subnet": each}] for each in used]
    disk.write(File(CNI_CONFIG, json.dumps({"plugins": [{"ipam": {"ranges": ranges}}]}, separators=",:")))
    advice = former_subnet_advice(disk, assigned, has_vpn=has_vpn)
    assert (
        advice.startswith(f"pods get addresses in {OLD}, but this Node now has {NEW}.") if is_reported else not advice
    )

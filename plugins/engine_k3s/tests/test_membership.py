"""The advice for a master whose address differs from the one in etcd."""

from __future__ import annotations

import pytest
from kairos_engine_k3s.health import address_change_advice
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.log_patterns import JOURNAL

LAUNCH = Launch("k3s", ("server", "--node-name=edge-1", "--node-ip=10.0.0.9", "--cluster-init"), {})
WORDS = "k3s says: Failed to test etcd connection: this server is not a member of the etcd cluster. "


@pytest.mark.parametrize("label", ["data store", "etcd"])
def test_a_single_master_with_a_new_address_is_advised_to_restore(label: str) -> None:
    words = WORDS.replace("data store", label)
    found = "Found [edge-1-0a1b2c3d=https://10.0.0.5:2380], expect: edge-1-0a1b2c3d=https://10.0.0.9:2380"
    advice = address_change_advice(words + found, LAUNCH)
    assert "its old address 10.0.0.5, and now it has 10.0.0.9" in advice
    assert advice.endswith("run: kairos restore")
    assert len(advice) <= 256, "a status is cut there"


def test_an_ha_master_with_a_new_address_is_advised_to_rejoin() -> None:
    found = (
        "Found [edge-2-99=https://10.0.0.6:2380 edge-1-0a=https://[fd00::5]:2380 edge-3-77=https://10.0.0.7:2380], "
        "expect: edge-1-0a=https://[fd00::9]:2380"
    )
    advice = address_change_advice(WORDS + found, LAUNCH)
    assert "its old address fd00::5, and now it has fd00::9" in advice
    assert "kubectl delete node edge-1; then see kairos engine --help" in advice
    assert "reset" not in advice
    assert len(advice) <= 256


def test_a_master_missing_from_the_etcd_member_list_is_reported() -> None:
    found = "Found [edge-2-99=https://10.0.0.6:2380], expect: edge-1-0a=https://10.0.0.9:2380"
    assert "no longer a member" in address_change_advice(WORDS + found, LAUNCH)


@pytest.mark.parametrize("text", ["", "k3s says: 401 Unauthorized", WORDS, WORDS + "Found [], expect: nothing"])
def test_unrelated_errors_get_no_advice_about_etcd_addresses(text: str) -> None:
    assert address_change_advice(text, LAUNCH) == ""


@pytest.mark.parametrize("url", ["https://[", "nonsense", "=", "https://10.0.0.5:99999999"])
def test_a_malformed_member_list_raises_no_exception(url: str) -> None:
    assert isinstance(address_change_advice(f"{WORDS}Found [a={url}], expect: a={url}", LAUNCH), str)


def test_an_etcd_address_mismatch_is_a_permanent_error() -> None:
    line = f'time="2026-11-20T15:33:52Z" level=info msg="{WORDS}Found [a=https://x:2380], expect: a=https://y:2380"'
    complaint = JOURNAL.last_complaint(line)
    assert complaint is not None
    assert complaint.is_hopeless

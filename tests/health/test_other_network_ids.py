"""A bridge that finds only other network ids names them safely."""

import pytest

from kairos_app.health.other_network_ids import examine_network_ids


def test_the_only_other_id_is_in_the_message_and_in_the_option() -> None:
    found = examine_network_ids("kairos", ["garage", "garage"], has_file=False)
    assert found is not None
    assert found.message == "no machine has the network id 'kairos', but machines with this token have 'garage'"
    assert found.remedy.startswith("start the bridge with --network-id garage.")


def test_a_bridge_with_a_file_is_told_the_setting_too() -> None:
    found = examine_network_ids("kairos", ["garage", "shop"], has_file=True)
    assert found is not None
    assert "p2p.network_id to ID" in found.remedy
    assert "--network-id ID" in found.remedy


def test_invented_ids_do_not_hide_the_one_that_most_machines_have() -> None:
    found = examine_network_ids("kairos", [*(f"a{n}" for n in range(1000)), "shop", "shop"], has_file=False)
    assert found is not None
    assert found.message.endswith("'shop', 'a0', 'a1', 'a10', 'a100' and 996 more")


@pytest.mark.parametrize("text", ["", "x; reboot", "a\x1b[2J", "a\n", "a\r\nSet-Cookie: b", "gäräge", "a" * 33])
def test_an_invalid_id_is_never_shown(text: str) -> None:
    assert examine_network_ids("kairos", [text], has_file=False) is None

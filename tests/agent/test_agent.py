"""What a node leaves in the ledger when it goes for good."""


async def test_what_a_node_has_set_stays_and_its_own_traces_go(world):
    peer = await world.peer("one")
    peer.driver.publish("values", "site", "north")
    peer.write("reports", {"phase": "ready"})
    peer.write("vpn-peers", {"peers": {"phone": {}}, "dismissed": [bytes(64)]})
    peer.driver.retire()
    left = {entry.bucket: entry.content for entry in peer.driver.entries()}
    assert left == {"values": "north", "vpn-peers": {"peers": {}, "dismissed": [bytes(64)]}}
    peer.write("vpn-peers", {"peers": {"phone": {}}})
    peer.driver.retire()
    assert {entry.bucket for entry in peer.driver.entries()} == {"values"}

"""The ledger entries that remain after a node leaves permanently."""


async def test_a_leaving_node_deletes_its_status_but_keeps_user_values_in_the_ledger(world):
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

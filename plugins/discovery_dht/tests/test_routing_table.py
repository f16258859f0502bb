import random

from kairos_discovery_dht.contacts import MAX_CONTACTS, RoutingTable
from kairos_discovery_dht.krpc import Contact

from kairos_core import Address

FAR = 3 << 158


def node(number: int, identifier: int) -> Contact:
    return Contact(identifier.to_bytes(20), Address("198.51.100.1", 1000 + number))


def table_of(nodes) -> RoutingTable:
    table = RoutingTable()
    for each in nodes:
        table.add(each)
    return table


def test_many_new_nodes_with_similar_ids_do_not_displace_older_nodes():
    old = [node(n, 3 << 151 + n) for n in range(8)]
    table = table_of([*old, *(node(n, FAR + n) for n in range(8, 300))])
    assert {*old} <= {*table.contacts}
    assert table.latest[0] == node(299, 0).address


def test_an_unresponsive_dht_node_is_replaced_by_the_newest_cached_node():
    nodes = [node(n, FAR + n) for n in range(12)]
    table = table_of(nodes)
    assert table.contacts == nodes[:8]
    table.remove(nodes[0].address)
    assert table.contacts == [*nodes[1:8], nodes[11]]


def test_an_address_cannot_take_the_node_id_of_another_address():
    table = table_of([node(1, 1), node(2, 2), node(2, 3), node(3, 1)])
    assert table.contacts == [node(1, 1), node(2, 3)]


def test_a_node_whose_id_is_on_a_bucket_boundary_can_be_removed():
    edge = node(0, 1 << 159)
    table = table_of([edge, *(node(n, FAR + n) for n in range(1, 10))])
    table.remove(edge.address)
    assert edge not in table.contacts


def test_changing_the_local_node_id_splits_the_buckets_near_the_new_id():
    table = table_of(node(n, FAR + 1 + (n << 153)) for n in range(24))
    assert len(table.contacts) == 8
    table.set_own_id((FAR + 1).to_bytes(20))
    assert len(table.contacts) > 16


def test_the_routing_table_size_stays_bounded():
    chance, table = random.Random(1), RoutingTable()
    for step in range(3000):
        table.add(node(chance.randrange(1500), chance.getrandbits(chance.choice([8, 150, 155, 158, 160]))))
        if step % 500 == 0:
            table.set_own_id(chance.getrandbits(150).to_bytes(20))
    assert len(table.contacts) <= MAX_CONTACTS
    assert len(table.latest) <= 6 * MAX_CONTACTS
    for address in table.latest:
        table.remove(address)
    assert table.contacts == []

import json

from hypothesis import example, given
from hypothesis import strategies as st
from kairos_discovery_dht.contacts import MAX_CONTACTS, Contacts, load_contacts
from kairos_discovery_dht.krpc import Contact
from kairos_discovery_dht.policy import ENTRIES

from kairos_core import Address

HERE = ("dht.example:7373",)


def node(number: int) -> Contact:
    return Contact(number.to_bytes(20), Address(f"198.51.100.{number % 250}", 1000 + number))


def test_saved_contacts_can_be_loaded() -> None:
    contacts = Contacts()
    for number in range(2 * MAX_CONTACTS):
        contacts.heard(node(number))
    again = load_contacts(contacts.saved(HERE), HERE)
    assert again.closest(bytes(20)) == contacts.closest(bytes(20)) == [node(n) for n in range(8)]


def test_ipv4_and_ipv6_contacts_are_kept_in_separate_tables() -> None:
    contacts = Contacts()
    contacts.heard(node(1))
    for number in range(2 * MAX_CONTACTS):
        contacts.heard(Contact(number.to_bytes(20), Address(f"2001:db8::{number + 1:x}", 6881)))
    again = load_contacts(contacts.saved(HERE), HERE)
    assert again.closest(bytes(20), is_ipv6=False) == [node(1)]
    assert [each.address.is_ipv6 for each in again.closest(bytes(20), is_ipv6=True)] == [True] * 8


def test_a_contacts_file_may_mix_ipv4_and_ipv6_nodes_in_any_order() -> None:
    nodes = [["01" * 20, "[2001:db8::1]:6881"], ["02" * 20, "198.51.100.1:6881"], ["03" * 20, "[2001:db8::3]:6881"]]
    contacts = load_contacts(json.dumps({"bootstrap": [*HERE], "nodes": nodes}), HERE)
    assert (contacts.count(is_ipv6=False), contacts.count(is_ipv6=True)) == (1, 2)


def test_contacts_saved_for_a_different_dht_are_not_loaded() -> None:
    contacts = Contacts()
    contacts.heard(node(1))
    assert len(load_contacts(contacts.saved(("other.example:1",)), HERE)) == 0


def test_saved_dht_nodes_still_load_after_the_default_bootstrap_hosts_change() -> None:
    former = ["dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bittorrent.com:6881"]
    text = json.dumps({"bootstrap": former, "nodes": [["01" * 20, "198.51.100.1:6881"]]})
    assert (len(load_contacts(text, ENTRIES)), len(load_contacts(text, HERE))) == (1, 0)


def test_an_unresponsive_contact_is_removed() -> None:
    contacts = Contacts()
    contacts.heard(node(1))
    contacts.silent(node(1).address)
    contacts.silent(node(2).address)
    assert contacts.closest(bytes(20)) == []


JSON = st.recursive(st.none() | st.integers() | st.text(max_size=5), lambda inner: st.lists(inner, max_size=3))


@given(st.text(max_size=40) | JSON.map(lambda nodes: json.dumps({"bootstrap": [*HERE], "nodes": nodes})))
@example("[" * 5000)
@example(json.dumps({"bootstrap": [*HERE], "nodes": [["00" * 20, "host:1"], ["zz", "host:1"], 7, ["", None]]}))
def test_a_corrupt_contacts_file_loads_as_empty(text: str) -> None:
    assert len(load_contacts(text, HERE)) == 0

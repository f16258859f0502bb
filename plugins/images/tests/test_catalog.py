"""The names of images, their signed values, and the choice of holders."""

import random
from dataclasses import replace

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from kairos_images.catalog import CURRENT, INCOMPLETE, MAX_FILES, STATES, Image, key, parse_name, read_images, write_tag
from kairos_images.placement import Placement

from kairos_core import ControlError, Member, PeerId
from kairos_core.crypto.identity import Identity
from kairos_core.trust.signed_orders import VALUE, Order, sign_order
from kairos_sdk.blobs.store import Blob

LAPTOP = Member(PeerId(b"\xff" * 32), "laptop", "kairos", site="office")
IMAGE = Image(
    name="shop:1", state=CURRENT, time=1, source=LAPTOP.peer, architectures=("amd64",), files=(Blob("a" * 64, 1),)
)
HELD, FULL = {"held": [IMAGE.id]}, {"problems": {IMAGE.push_id: "no room"}}
VALUES = st.recursive(
    st.none() | st.integers() | st.floats() | st.text(max_size=3) | st.binary(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=4,
)


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("shop", "shop:latest"),
        ("acme/shop:V1.0", "acme/shop:V1.0"),
        ("docker.io/library/shop:1", "shop:1"),
        ("localhost/shop:1", "shop:1"),
        ("localhost:376/acme/shop:1", "acme/shop:1"),
    ],
)
def test_a_name_loses_its_registry_and_gets_a_tag(text, name):
    assert parse_name(text) == name


@pytest.mark.parametrize("text", ["", "Shop", "shop:", "shop:1\n", "a//b", "shop:é", "a" * 199 + "!", "a" * 201])
def test_an_invalid_name_is_refused(text):
    with pytest.raises(ControlError, match="example: shop/app:2"):
        parse_name(text)


def test_the_largest_tag_fits_into_a_signed_order():
    files = tuple(Blob(f"{number:064x}", (1 << 32) - 1) for number in range(MAX_FILES))
    images = {state: replace(IMAGE, name="a" * 207, state=state, files=files) for state in STATES}
    order = Order(VALUE, key("kairos", "a" * 207), 1 << 41, {"value": write_tag("a" * 207, images)})
    assert read_images([sign_order(order, Identity(bytes(32)), bytes(16)).body["value"]]) == list(images.values())


@seed(1)
@given(st.sampled_from(["time", "source", "architectures", "files"]), VALUES)
def test_a_tag_in_an_unknown_format_does_not_hide_the_others(field, value):
    good = write_tag(IMAGE.name, {CURRENT: IMAGE})
    assert IMAGE in read_images([value, {**good, CURRENT: {**good[CURRENT], field: value}}, good])


def placement(*, off=(), **entries):
    """Return a shop and an office with three nodes each. The shop's have the lowest peer IDs."""
    names = [f"{site}{number}" for site in ("shop", "office") for number in range(3)]
    members = [
        Member(PeerId(bytes([at]) * 32), name, "kairos", site=name[:-1], alive=name not in off)
        for at, name in enumerate(names)
    ]
    return Placement([LAPTOP, *members], {each.peer: entries.get(each.name, {}) for each in members})


def keepers(found, image=IMAGE):
    return {node.name for node in found.nodes if found.should_hold(image, node.peer)}


def test_two_sites_hold_an_image():
    assert keepers(placement()) == {"office0", "shop0"}
    assert keepers(placement(office2=HELD, shop1=HELD)) == {"office2", "shop1"}


def test_a_node_that_is_offline_or_full_is_passed_over():
    assert keepers(placement(off=["office0"], shop0=FULL)) == {"office1", "shop1"}
    assert keepers(placement(off=["shop0", "shop1"], shop2=FULL)) == {"office0", "office1"}


def test_a_neighbour_holds_a_new_image_until_the_other_site_has_it():
    assert keepers(placement(), replace(IMAGE, state=INCOMPLETE)) == {"office0", "office1", "shop0"}
    assert keepers(placement(office0=HELD, office1=HELD)) == {"office0", "office1", "shop0"}
    assert keepers(placement(office0=HELD, office1=HELD, shop0=HELD)) == {"office0", "shop0"}


def test_only_one_node_fetches_from_another_site():
    found = placement()
    names = {node.peer: node.name for node in found.nodes}
    upstreams = [names.get(found.upstream(IMAGE, found.members[peer])) for peer in names]
    assert upstreams == ["office0", "shop0", "shop0", None, "office0", "office0"]


def by_routers(**entries):
    """Return the same machines without `p2p.site`."""
    members = [replace(each, site="", router=each.site) for each in placement().members.values()]
    return Placement(members, {each.peer: entries.get(each.name, {}) for each in members if each.peer != LAPTOP.peer})


def test_without_sites_only_one_node_fetches_from_behind_another_router():
    found = by_routers()
    names = {node.peer: node.name for node in found.nodes}
    upstreams = [names.get(found.upstream(IMAGE, found.members[peer])) for peer in names]
    assert upstreams == ["office0", "shop0", "shop0", None, "office0", "office0"]


def test_routers_place_a_new_image_and_move_no_copy():
    assert keepers(by_routers()) == {"office0", "office1"}
    assert keepers(by_routers(shop1=HELD, shop2=HELD)) == {"shop1", "shop2"}


@seed(2)
@given(VALUES, VALUES)
def test_a_malformed_entry_of_a_node_changes_nothing(held, problems):
    assert keepers(placement(shop1={"held": held, "problems": problems})) == {"office0", "shop0"}


class Exhaustive(Placement):
    """Considers every online node."""

    def _candidates(self, image, home):
        return list(self.online)


def test_the_holders_are_those_that_a_search_of_all_nodes_finds():
    for number in range(300):
        chance = random.Random(number)
        sites = ["office", *map(str, range(chance.choice([1, 3, 30])))]
        members = [
            Member(PeerId(bytes([at]) * 32), "n", "kairos", site=chance.choice(sites), alive=chance.random() < 0.9)
            for at in range(40)
        ]
        kinds = chance.choices([{}, HELD, FULL, HELD | FULL], [chance.choice([3, 100]), 2, 2, 1], k=len(members))
        entries = {each.peer: entry for each, entry in zip(members, kinds, strict=True)}
        image = replace(IMAGE, state=chance.choice(STATES))
        members = [replace(each, router=chance.choice(["", *"abcdef"])) for each in members]
        for laptop in (LAPTOP, replace(LAPTOP, site="", router="a")):
            expected = Exhaustive([laptop, *members], entries).chosen(image)
            assert Placement([laptop, *members], entries).chosen(image) == expected, number


@pytest.mark.parametrize("sites", [1, 30, 1000])
def test_few_of_a_thousand_nodes_are_compared_for_an_image(sites):
    members = [Member(PeerId(at.to_bytes(32)), "n", "kairos", site=str(at % sites), alive=True) for at in range(1000)]
    entries = {each.peer: {} for each in members} | {each.peer: HELD for each in members[-2:]}
    assert len(Placement(members, entries)._candidates(IMAGE, "office")) < 40

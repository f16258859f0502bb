"""The choice of the holders of a backup, and of the backup and the node of a restore."""

import random
import re

import pytest
from kairos_volumes.backup.copies import rank_holders
from kairos_volumes.catalog.backups import Backup
from kairos_volumes.cli.choices import Doubt, choose_backup, choose_node, choose_replacement
from kairos_volumes.cluster.groups import taken_paths
from kairos_volumes.places import place_of
from kairos_volumes.record import Record
from kairos_volumes.volume import Volume

from kairos_core import ControlError, Member, Role
from plugins.volumes.tests.records import identity, restore_order, signed_record


def member(number, **fields):
    return Member(identity(number).peer_id, f"node-{number}", **{"cluster": "kairos", "role": Role.WORKER, **fields})


def volume(*owners, **fields):
    machines = ",".join(str(identity(number).peer_id) for number in owners)
    return {"claim": "default/db", "uid": "uid", "machines": machines, "mode": "", "node": "node-1", **fields}


def after(order, outcome, *owners, generation=1):
    """Return a master's description of a volume whose annotation `kairos.io/restore` is `outcome`."""
    document = volume(*owners, restore=outcome)
    return document | {"place": place_of(Volume(name="db", **document), order, generation).to_json()}


def backup(number, time, **fields):
    return Backup(signed_record(number, time=time, **fields), {"peer": "holder"})


GOOD, EARLIER = backup(1, 10, size=5_000_000), backup(3, 10, uid="old")


def node(number, **fields):
    name = f"node-{number}"
    suitable = dict.fromkeys(("takes_pods", "suits_pods"), fields.get("takes_pods", True))
    return {"peer": str(identity(number).peer_id), "name": name, "node": name, **suitable, **fields}


@pytest.mark.parametrize("seed", range(10))
def test_one_holder_is_at_this_site_and_one_at_another(seed):
    draw = random.Random(seed)
    sites = ["home", "away", *draw.choices(["home", "away", ""], k=draw.randrange(8))]
    members = {each.peer: each for each in (member(number, site=site) for number, site in enumerate(sites, 2))}
    me, previous = member(1, site="home"), draw.sample(list(members), 2)
    ranked = rank_holders(me, [me, *members.values()], previous)
    assert [members[peer].site == "home" for peer in ranked[:2]] == [True, False]
    assert sorted(ranked) == sorted(members)
    assert rank_holders(me, reversed(members.values()), ranked[:2])[:2] == ranked[:2]


def test_earlier_holders_stay_and_only_online_nodes_of_the_cluster_count():
    able = [member(number) for number in range(2, 8)]
    unable = [member(8, alive=False), member(9, role=None), member(10, cluster="other")]
    previous = rank_holders(member(1), able, ())[-2:]
    ranked = rank_holders(member(1), [*unable, *able], previous)
    assert (ranked[:2], len(ranked)) == (previous, len(able))


def routers_of_holders(*previous, is_metered=False):
    members = [member(number, router="home") for number in (2, 3, 4)]
    members += [member(number, router="shop", is_metered=is_metered) for number in (5, 6, 7)]
    routers = {each.peer: each.router for each in members}
    ranked = rank_holders(member(1, router="home"), members, [member(number).peer for number in previous])
    return sorted(routers[peer] for peer in ranked[:2])


def test_without_sites_the_routers_fill_only_the_free_places():
    assert routers_of_holders() == routers_of_holders(2) == routers_of_holders(5) == ["home", "shop"]
    assert routers_of_holders(2, 3) == routers_of_holders(is_metered=True) == ["home", "home"]
    assert routers_of_holders(5, 6) == ["shop", "shop"]


def test_machines_on_metered_links_are_the_last_new_holders():
    metered = [member(number, is_metered=True) for number in range(2, 8)]
    assert rank_holders(member(1), [*metered, member(8)], ())[0] == member(8).peer
    assert rank_holders(member(1), [*metered, member(8)], [metered[0].peer])[0] == metered[0].peer


def test_the_newest_backup_of_the_owner_is_chosen_whatever_others_sign():
    wanted = backup(1, 20)
    assert choose_backup(volume(1), [backup(1, 10), wanted, backup(2, 30), backup(1, 40, uid="old")], None) is wanted


def test_after_a_move_the_earlier_node_counts_until_the_new_one_has_a_backup():
    before, after = backup(1, 10), backup(2, 20)
    assert choose_backup(volume(2, 1), [before], None) is before
    assert choose_backup(volume(2, 1), [before, after], None) is after


@pytest.mark.parametrize(
    ("owners", "right", "other", "words"),
    [
        ((2, 1), backup(2, 10), backup(1, 20), "an earlier node has a newer backup"),
        ((1,), backup(1, 10), backup(1, 20, live="of a timeout"), "inconsistent, because of a timeout"),
        ((1,), backup(1, 20, uid="old"), backup(2, 10), "an earlier claim"),
        ((1,), GOOD, backup(1, 20, missing="a file"), "incomplete: a file"),
        (
            (1,),
            GOOD,
            backup(1, 20, break_reason="it has shrunk", before_break=GOOD.record.id),
            "a break: it has shrunk",
        ),
        ((1,), EARLIER, backup(1, 20, break_reason="new claim", before_break=EARLIER.record.id), "a break: new claim"),
        ((1,), GOOD, backup(1, 20, size=21), "a break: it has shrunk to less than half"),
    ],
    ids=["stale", "live", "deleted", "incomplete", "break", "new claim", "break on an old node"],
)
def test_a_doubtful_backup_must_be_named_and_the_advice_works(owners, right, other, words):
    with pytest.raises(ControlError, match=words) as refusal:
        choose_backup(volume(*owners), [right, other], None)
    assert (
        choose_backup(volume(*owners), [right, other], re.search(r"restore default/db (\w+)", str(refusal.value))[1])
        is right
    )


def test_a_live_backup_is_chosen_if_the_claim_asks_for_those():
    live = backup(1, 20, live="of the annotation")
    assert choose_backup(volume(1, mode="live"), [backup(1, 10), live], None) is live


@pytest.mark.parametrize("mode", ["", "live"])
def test_an_incomplete_backup_is_not_the_default_even_if_it_is_the_only_one(mode):
    old_format = Backup(Record.from_json(signed_record(live="some files are missing: bad message").to_json()), {})
    with pytest.raises(ControlError, match="incomplete: bad message"):
        choose_backup(volume(1, mode=mode), [old_format], None)


def test_a_backup_with_a_dump_is_as_good_as_a_frozen_one():
    dump = backup(1, 20, live="of the command", has_dump=True)
    assert choose_backup(volume(1), [backup(1, 10), dump], None) is dump


def test_an_older_backup_is_not_the_default_while_the_holders_of_the_newest_are_offline():
    with pytest.raises(ControlError, match="but its holders are offline"):
        choose_backup(volume(1, report={"time": 11}), [GOOD], None)
    assert choose_backup(volume(1, report={"time": 10}), [GOOD], None) is GOOD
    exported = Backup(GOOD.record, {})
    assert choose_backup(volume(1, report={"time": 11}), [exported], None) is exported


def test_the_backup_that_a_rollback_has_given_up_is_not_the_default():
    rolled_back = after(restore_order(1, GOOD.record), "order done", 1)
    ruined, later = (backup(1, time, size=GOOD.record.size) for time in (20, 31))
    with pytest.raises(ControlError, match=f"Restored last, {GOOD.record.id}"):
        choose_backup(rolled_back, [GOOD, ruined], None)
    assert choose_backup(rolled_back, [GOOD, ruined, later], None) is later


def test_a_backup_that_was_restored_on_an_earlier_node_is_the_default_until_any_owner_signs_another():
    stale = backup(1, 10)
    restored = backup(2, 20, group="moment")
    order = restore_order(1, restored.record, supersedes=stale.record.digest)
    returned = after(order, "order done /db.replaced", 1, 2)
    assert choose_backup(returned, [stale, restored], None) is restored
    forged = backup(2, 25, group="moment")
    with_slow_clock = backup(1, 11)
    for other in (forged, with_slow_clock):
        with pytest.raises(ControlError, match="an earlier node has a newer backup"):
            choose_backup(returned, [stale, restored, other], None)
    for outcome in ("order done kept", "order failed", "other done", ""):
        with pytest.raises(ControlError, match="an earlier node has a newer backup"):
            choose_backup(after(order, outcome, 1, 2), [stale, restored], None)


def test_after_a_move_back_the_last_backup_of_the_move_is_the_default():
    stale = backup(1, 10)
    first = backup(2, 20)
    last = backup(2, 21, order="order")
    order = restore_order(1, first.record, is_move=True, supersedes=stale.record.digest)
    returned = after(order, "order done", 1, 2)
    assert choose_backup(returned, [stale, first, last], None) is last
    for other in (backup(2, 22), backup(1, 11)):
        with pytest.raises(ControlError, match="an earlier node has a newer backup"):
            choose_backup(returned, [stale, first, last, other], None)


def test_a_backup_after_a_restore_is_the_default_even_if_the_clock_of_its_node_is_behind():
    restored = after(restore_order(1, GOOD.record), "order done", 1)
    later = backup(1, 11, size=GOOD.record.size, after_restore="order")
    assert (
        choose_backup(restored, [GOOD, Backup(Record.from_json(later.record.to_json()), later.holders)], None) == later
    )


def test_a_rollback_gives_up_a_backup_even_if_the_clock_of_its_node_was_ahead():
    ruined = backup(1, 99, size=GOOD.record.size, after_restore="earlier")
    order = restore_order(1, GOOD.record, supersedes=ruined.record.digest)
    with pytest.raises(ControlError, match=f"Restored last, {GOOD.record.id}"):
        choose_backup(after(order, "order done", 1), [GOOD, ruined], None)


@pytest.mark.parametrize("outcome", ["cancelled", "failed", "would-replace", "done kept"])
def test_a_rollback_is_remembered_after_an_order_that_has_changed_nothing(outcome):
    ruined = backup(1, 20, size=GOOD.record.size)
    place = after(restore_order(1, GOOD.record), "order done", 1)["place"]
    later = restore_order(1, ruined.record, id="later", place=place)
    with pytest.raises(ControlError, match=f"Restored last, {GOOD.record.id}"):
        choose_backup(after(later, f"later {outcome}", 1), [GOOD, ruined], None)


def test_an_older_backup_must_be_named_if_the_one_that_was_restored_is_lost():
    restored = after(restore_order(1, signed_record(time=20)), "order done", 1)
    with pytest.raises(ControlError, match=f"has had newer data .*\n.*restore default/db {GOOD.record.id}"):
        choose_backup(restored, [GOOD], None)


def test_a_restored_cluster_trusts_the_owners_since_its_backup():
    newest = backup(2, 20)
    order = restore_order(3, newest.record, place=after(None, "", 2, 1)["place"])
    assert choose_backup(after(order, "", 1, generation=2), [backup(1, 10), newest, backup(4, 25)], None) is newest


def test_a_node_on_which_another_volume_has_the_directory_is_never_chosen():
    own = Volume(claim="default/db", uid="uid", name="db", path="/mnt/ssd/", node="node-1")
    paths = {"node-1": "/mnt/ssd/inner", "node-2": "/mnt/ssd", "node-3": "/mnt/ssd/inner", "node-4": "/mnt/ssd2"}
    taken = taken_paths(
        [own], [("db", own.path, ["node-4"]), *(("other", path, [name]) for name, path in paths.items())]
    )
    nodes = [node(number, conflict=taken.get(f"node-{number}", "")) for number in (2, 3, 4)]
    assert (sorted(taken), choose_node(volume(1), nodes, None, ())) == (["node-2", "node-3"], nodes[-1])
    for name in (None, "node-2"):
        with pytest.raises(ControlError, match="there the PersistentVolume other has /mnt/ssd"):
            choose_node(volume(1), nodes[:2], name, ())


def test_a_name_must_match_exactly_one_backup():
    backups = [backup(1, time) for time in range(17)]  # so two names start with the same digit
    digits = [each.record.id[0] for each in backups]
    with pytest.raises(ControlError, match=r"Use a longer name: [0-9a-f]{24} for"):
        choose_backup(volume(1), backups, max(digits, key=digits.count))
    for name in ("", "nothing"):
        with pytest.raises(ControlError, match="no backup of default/db named"):
            choose_backup(volume(1), backups, name)
    with pytest.raises(ControlError, match="If its holders are offline"):
        choose_backup(volume(1), [], None)


def test_a_node_that_suits_the_pods_comes_before_a_holder():
    holder, suitable = node(2, suits_pods=False), node(3, takes_pods=False, suits_pods=True)
    assert choose_node(volume(1), [holder, suitable], None, [holder["peer"]]) == suitable
    assert choose_node(volume(1), [holder], None, ()) == holder


def test_the_owner_comes_first_then_a_holder_that_takes_pods():
    own, pretender = node(1, takes_pods=False), node(5, node="node-1", name="a")
    others = [node(2), node(3, takes_pods=False), node(4)]
    holders = [each["peer"] for each in (*others[1:], pretender)]
    assert choose_node(volume(1), [pretender, own, *others], None, holders) is own
    assert choose_node(volume(1), others, None, holders) is others[2]
    assert choose_node(volume(1), others, "node-3", holders) is others[1]


@pytest.mark.parametrize(("name", "words"), [(None, "cordoned"), ("nod-2", "node-2"), ("node-2", "Use a peer ID")])
def test_an_impossible_choice_of_node_is_explained(name, words):
    with pytest.raises(ControlError, match=words):
        choose_node(volume(1), [node(2, takes_pods=False), node(3, name="node-2", takes_pods=False)], name, ())


def test_a_repeated_rebuild_takes_the_newest_backup_unless_that_is_doubtful():
    older, newest = backup(1, 10, frozen_ms=1), backup(1, 20, frozen_ms=1)
    assert choose_replacement(volume(2), [older, newest, EARLIER]) == newest
    assert choose_replacement(volume(2), [EARLIER]) is None
    for fields in ({"missing": "a file"}, {"break_reason": "it is empty", "before_break": older.record.id}):
        doubtful = backup(1, 20, frozen_ms=1, **fields)
        with pytest.raises(Doubt) as raised:
            choose_replacement(volume(2), [older, doubtful])
        assert list(raised.value.candidates.values()) == [older, doubtful]

"""The parts of a rebuild that need no cluster. tests/offsite/test_rebuild_in_virtual_time.py runs all of it."""

import asyncio
import json
import textwrap
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_fleet.definition import network_setup
from kairos_fleet.definition.network_setup import NetworkSetup
from kairos_fleet.keys import theft
from kairos_fleet.offsite.rebuild_tasks import task_to_sign, verify_task
from kairos_fleet.offsite.setup_files import PluginFile, files_of, files_to_copy, next_spans
from kairos_fleet.recovery import old_setup, outside
from kairos_images.cli.loss_handler import ImagesLossHandler
from kairos_images.settings import prefix as images_of
from kairos_volumes.orders import key as volume_key

from kairos_app.cli.configuration.renew_config import config_for_rebuild
from kairos_app.cli.signing import Order, Signer
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import Identity, KairosError
from kairos_core.crypto.token import format_token, new_token, parse_token
from kairos_core.trust.signed_orders import OrderBook, sign_order
from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.blobs.store import Blob
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index, IndexKey, write_index
from kairos_sdk.offsite.store import Store

KEY = Identity(b"1" * 32)
FORMER_KEY = Identity(b"2" * 32)
BLOB = Blob("ab" * 32, 5)


@pytest.fixture(autouse=True)
def operator_key(monkeypatch):
    monkeypatch.setattr(outside, "read_operator_keys", lambda: [KEY])


def network(name):
    return Signer(SimpleNamespace(put=lambda *_: None), OrderBook(KEY.peer_id, name, [FORMER_KEY.peer_id]), KEY)


def backup_of(signer, **values):
    setup = NetworkSetup(cluster="kairos", masters=1, signed=signer.book.export(), values=values)
    return NetworkSetup.decode(setup.encode())


def rebuild(new, backup):
    setup = old_setup.OldSetup(new, backup, "kairos")
    setup.sign()
    return " ".join(setup.describe_losses())


def test_values_return_but_not_work_in_progress_or_orders_for_old_machines():
    old, new = network(b"old"), network(b"new")
    lasting = {"greeter/text": "hello", volume_key("kairos", "enable"): False}
    work = dict.fromkeys(("rollout/kairos/agent", "fleet/prepare/1", volume_key("kairos", "forget", "a/b")), 1)
    for key, value in (lasting | work).items():
        old.set_value(key, value)
    old.send(old.sign("role", "peer", {"role": "master"}), old.sign("operator", "peer", {"until": 1 << 40}))
    assert "the roles" in rebuild(new, backup_of(old))
    assert {each.subject: each.body["value"] for each in new.book} == lasting


def test_an_order_of_a_former_key_is_named_and_not_signed():
    old, new = network(b"old"), network(b"new")
    old.book.restore(sign_order(Order("guest", "key", 1, {"name": "unknown-guest"}), FORMER_KEY, b"old").raw)
    assert "has not signed them: unknown-guest" in rebuild(new, backup_of(old))
    assert not list(new.book)


def test_a_repeated_rebuild_keeps_what_was_deleted_in_either_network():
    old, new = network(b"old"), network(b"new")
    for key in "abc":
        old.set_value(key, 1)
    first = backup_of(old)
    rebuild(new, first)
    new.set_value("a", None)
    old.set_value("b", None)
    rebuild(new, backup_of(old))
    rebuild(new, first)
    assert new.book.signed_values() == {"c": 1}


def test_an_earlier_backup_gives_no_removed_guest_or_colleague_access_again():
    old, new = network(b"old"), network(b"new")
    old.send(old.sign("guest", "key", {"name": "phone"}))
    old.set_value("access/one", {"revoked": False})
    setup = old_setup.OldSetup(new, backup_of(old), "kairos")
    old.send(old.sign("guest", "key", {}))
    old.set_value("access/one", {"revoked": True})
    old.set_value("later", 1)
    setup.keep_revocations_of(backup_of(old))
    setup.sign()
    assert (new.book.of("guest"), new.book.signed_values()) == ({}, {"access/one": {"revoked": True}})


def test_an_earlier_backup_does_not_forget_that_a_revoked_master_has_the_keys():
    old, new = network(b"old"), network(b"new")
    setup = old_setup.OldSetup(new, backup_of(old), "kairos")
    old.set_value(f"{theft.PREFIX}peer", {"name": "pi-1", "uid": "uid"})
    setup.keep_revocations_of(backup_of(old))
    setup.sign()
    assert theft.revoked_holders(new.book.signed_values(theft.PREFIX), "uid") == ["pi-1"]


def test_a_members_large_or_binary_values_displace_no_others(monkeypatch):
    monkeypatch.setattr(network_setup, "MAX_VALUES", 100)
    setup = backup_of(network(b"old"), large="x" * 80, binary=b"1", colour="blue")
    assert (setup.values, setup.omitted) == ({"colour": "blue"}, 2)


JSON = st.recursive(st.none() | st.integers() | st.text(), st.lists, max_leaves=4)


@given(st.dictionaries(st.sampled_from(["network", "orders"]), JSON), JSON)
def test_a_malformed_setup_gives_an_error_or_no_orders(signed, masters):
    text = json.dumps({"cluster": "", "masters": masters, "signed": signed, "values": {}, "omitted": 0})
    try:
        orders, _ = Signer.verify_export(NetworkSetup.decode(text.encode()).signed, [KEY])
    except KairosError:
        orders = []
    assert orders == []


@pytest.mark.parametrize(("key", "files"), [("maps/world", [PluginFile("maps", BLOB)]), ("../world", [])])
def test_a_value_names_files_only_in_the_directory_of_a_plugin(key, files):
    signer = network(b"old")
    signer.set_value(key, "text", files=[BLOB])
    assert files_of(key, signer.book.get("value", key).files) == files


def host_with_files(*keys):
    named = {key: [(BLOB.digest, size)] for size, key in enumerate(keys, 1)}
    return SimpleNamespace(me=SimpleNamespace(cluster="prod"), named_files=lambda: named)


def test_the_copy_gets_no_files_of_another_cluster_with_the_same_token():
    host = host_with_files(f"{images_of('stage')}shop", f"{images_of('prod')}shop", "maps/world")
    assert [(each.plugin, each.blob.size) for each in files_to_copy(host)] == [("images", 2), ("maps", 3)]


def test_the_copy_keeps_the_files_of_a_plugin_whose_loss_handler_fails(monkeypatch, caplog):
    monkeypatch.setattr(ImagesLossHandler, "leaves_out", lambda *_: 1 / 0)
    assert len(files_to_copy(host_with_files(f"{images_of('prod')}shop"))) == 1
    assert "ZeroDivisionError" in caplog.text


def test_a_file_stays_until_the_last_backup_that_may_name_it_has_expired():
    spans = next_spans({}, ["old", "kept"], 2, [1, 2])
    spans = next_spans(spans, ["kept"], 3, [1, 2, 3])
    assert set(next_spans(spans, ["kept"], 9, [2, 9])) == {"old", "kept"}
    assert set(next_spans(spans, ["kept"], 9, [1, 4, 9])) == {"kept"}


@pytest.mark.parametrize(("key", "peer"), [(FORMER_KEY, "me"), (KEY, "another")])
def test_a_machine_refuses_a_task_that_the_operator_has_not_signed_for_it(key, peer):
    host = SimpleNamespace(operator=KEY.peer_id, me=SimpleNamespace(peer="me"))
    with pytest.raises(KairosError, match="has not signed"):
        verify_task(host, {"text": "{}", "signature": key.sign(task_to_sign(peer, "{}")).hex()})


@pytest.mark.parametrize("is_folded", [False, True])
def test_the_new_file_has_another_network_the_current_key_and_no_old_secret(is_folded):
    token = new_token(min, quorum=2, nodes=3, operator=FORMER_KEY.peer_id)
    written = format_token(replace(token, kairos=replace(token.kairos, version=2, secrets=(bytes(32),))))
    if is_folded:
        written = "\n    ".join([">", *textwrap.wrap(written)])
    old = f"p2p:\n  network_token: {written}\n  operator: {KEY.peer_id}  # replaced\n  network_id: home\n"
    new = config_for_rebuild(old, "scope")
    before, after = (summarize_config([("file", each)]) for each in (old, new))
    assert after.network != before.network
    assert (after.network_id, after.quorum, after.rebuilds, "# replaced" in new) == ("home", 2, "scope", True)
    terms = parse_token(load_yaml(new)["p2p"]["network_token"]).kairos
    assert (terms.operator, terms.secrets) == (KEY.peer_id, ())


async def test_a_copy_is_found_from_one_level_above_and_from_its_own_directory(tmp_path):
    place = Destination(url=str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    async with Store(place) as store:
        for uid in "12":
            name = f"cluster-{uid}/datastore/1.age"
            entry = {"id": uid, "file": name, "time": 1, "scope": "", "version": "", "term": "", "serial": 1}
            files = {name: await store.write(name, b"backup")}
            index = Index(cluster_uid=uid, kind="datastore", time=1, files=files, content={"backups": [entry]})
            await write_index(store, index, IndexKey.derive(KEY), None)
    for path, uids in ((tmp_path, ["1", "2"]), (tmp_path / "home/cluster-2", ["2"])):
        copies = await asyncio.to_thread(outside.read_copies, Destination(url=str(path)))
        assert (copies.place, [each.cluster_uid for each in copies.indexes]) == (place, uids)

"""A purge, and leaving the network, delete all that the agent wrote into a --state directory, and nothing else."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kairos_app.install.purge import purge
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.agent.state_files import RECORD, plugin_directory, prune_record

DIGEST = "ab" * 32

OF_0_3_0 = f"""
identity machine lock left lan-address leased-address network kairos-apply.yaml .kairos-apply.yaml.0123456789ab
election-0123abcd-kairos.json voter-0123abcd-kairos orders-0123abcd operators-0123abcd roll-0123abcd holders-0123abcd
working-arguments.json rejected-arguments.json inherited-guests ledger/ledger.db trial/record trial/.reason.0123456789ab
networks/0123abcd-kairos/leased-address networks/standalone/kairos-apply.yaml firewall private-ports names-used
kairos_guests_kairos0 dht-nodes dht-nodes.new shares-in-use vpn-exit .vpn-exit.new vpn-exit-offered vpn-kairos0.sock
kubevip-manifest-0123456789abcdef.yaml fleet/0123abcd/blobs/{DIGEST} images/{DIGEST} images/{DIGEST}.part
volumes/holder/expiry.json volumes/owner/a/frozen volumes/restic/a volumes/target/a.json volumes/transfers/a
""".split()

OF_0_4_0 = f"""
notify/0123456789abcdef.key notify/0123456789abcdef.record notify/.0123456789abcdef.record.0123456789ab
volumes/offsite-spool/{DIGEST} .kairos-apply.yaml.old ..kairos-apply.yaml.old.0123456789ab
""".split()

OF_THE_USER = """
notes.txt .profile images/cat.jpg volumes/database/table networks/office/plan trial/verdict.pdf voter-list.csv
election-2024.json vpn-exit-nodes.txt dht-nodes-howto.md operators-manual .network.bak notify/server.key
""".split()  # noqa: SIM905


def create(state: Path, names: list[str]) -> None:
    for name in names:
        (state / name).parent.mkdir(parents=True, exist_ok=True)
        (state / name).touch()


def files(state: Path) -> list[str]:
    return sorted(str(path.relative_to(state)) for path in state.rglob("*") if not path.is_dir())


@pytest.fixture
def state(tmp_path: Path) -> Path:
    (tmp_path / "state").mkdir()
    return tmp_path / "state"


@pytest.mark.parametrize("theirs", [[], OF_THE_USER], ids=["alone", "shared"])
def test_the_files_of_kairos_and_its_own_plugins_are_known_without_a_record(state: Path, theirs: list[str]) -> None:
    create(state, OF_0_3_0 + OF_0_4_0 + theirs)
    purge(state, state / "run")
    assert files(state) == sorted(theirs)
    assert state.exists() == bool(theirs)


def test_a_directory_is_not_taken_for_the_agents_file_of_that_name(state: Path) -> None:
    theirs = ["firewall/rules", "fleet", "machine/notes", "network/interfaces"]
    create(state, theirs)
    purge(state, state / "run")
    assert files(state) == theirs


def test_the_directory_of_a_plugin_is_deleted_but_not_the_users_of_the_same_name(state: Path) -> None:
    theirs = ["photos/cat.jpg", "plugins/photos/notes"]
    create(state, theirs)
    create(plugin_directory(state, "photos"), ["albums/first"])
    purge(state, state / "run")
    assert files(state) == theirs


@pytest.mark.parametrize("name", ["fleet", "images", "notify", "volumes"])
def test_a_released_plugin_keeps_its_directory(state: Path, name: str) -> None:
    assert plugin_directory(state, name) == state / name


def test_the_files_that_release_0_4_0_has_recorded_are_deleted(state: Path) -> None:
    recorded = ["albums", "odd\n\udcff*", "volumes/new", "notify", "plugin.db", "plugin.db-wal"]
    (state / RECORD).write_text(json.dumps(recorded))
    create(state, ["albums/a/b", "odd\n\udcff*", "volumes/new/a", "plugin.db", *OF_0_4_0, *OF_THE_USER])
    prune_record(state)
    create(state, ["plugin.db-wal"])
    purge(state, state / "run")
    assert files(state) == sorted(OF_THE_USER)


def test_the_user_may_reuse_the_name_of_a_recorded_file_that_is_gone(state: Path) -> None:
    (state / RECORD).write_text('["albums"]')
    prune_record(state)
    create(state, ["albums/cat.jpg"])
    purge(state, state / "run")
    assert files(state) == ["albums/cat.jpg"]


@pytest.mark.parametrize("record", ['["../outside", "", ".", "*", "volumes", 1]', "{", "1"])
def test_a_damaged_record_deletes_nothing_else(state: Path, record: str) -> None:
    create(state, ["../outside", *OF_THE_USER])
    (state / RECORD).write_text(record)
    prune_record(state)
    purge(state, state / "run")
    assert files(state) == sorted(OF_THE_USER)
    assert (state.parent / "outside").exists()


@pytest.mark.parametrize(("method", "kept"), [("forget", ["left", "lock"]), ("renew", ["lock"])])
def test_a_machine_that_leaves_or_is_a_clone_keeps_the_users_files(state: Path, method: str, kept: list[str]) -> None:
    create(state, [name for name in OF_0_3_0 if name != "left"] + OF_THE_USER)
    create(plugin_directory(state, "photos"), ["first"])
    directory = StateDirectory(state)
    getattr(directory, method)()
    directory.release()
    assert files(state) == sorted(kept + OF_THE_USER)

"""A purge, and leaving the network, delete all that the agent wrote into a --state directory, and nothing else."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from kairos_app.install.purge import purge
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.agent.state_files import RECORD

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

OF_THE_USER = """
notes.txt .profile images/cat.jpg volumes/database/table networks/office/plan trial/verdict.pdf voter-list.csv
election-2024.json vpn-exit-nodes.txt dht-nodes-howto.md operators-manual .network.bak
""".split()  # noqa: SIM905

AGENT = """
import os, pathlib, shutil, socket, sqlite3, sys, tempfile
from kairos_core.agent.state_files import record_new_files
from kairos_core.host.files import write_whole
state = pathlib.Path(sys.argv[1])
record_new_files(state)
{}
os._exit(0)
"""


def create(state: Path, names: list[str]) -> None:
    for name in names:
        (state / name).parent.mkdir(parents=True, exist_ok=True)
        (state / name).touch()


def files(state: Path) -> list[str]:
    return sorted(str(path.relative_to(state)) for path in state.rglob("*") if not path.is_dir())


def run_agent(state: Path, code: str) -> None:
    """Run a plugin's code in a process of its own, because an audit hook cannot be removed."""
    subprocess.run([sys.executable, "-c", AGENT.format(code), state.name], cwd=state.parent, check=True)


@pytest.fixture
def state(tmp_path: Path) -> Path:
    (tmp_path / "state").mkdir()
    return tmp_path / "state"


@pytest.mark.parametrize("theirs", [[], OF_THE_USER], ids=["alone", "shared"])
def test_the_files_of_release_0_3_0_are_known_without_a_record(state: Path, theirs: list[str]) -> None:
    create(state, OF_0_3_0 + theirs)
    purge(state, state / "run")
    assert files(state) == sorted(theirs)
    assert state.exists() == bool(theirs)


def test_a_directory_is_not_taken_for_the_agents_file_of_that_name(state: Path) -> None:
    theirs = ["firewall/rules", "fleet", "machine/notes", "network/interfaces"]
    create(state, theirs)
    purge(state, state / "run")
    assert files(state) == theirs


WRITES = """
(state / "a/b").mkdir(parents=True)
(state / "a/b/c").touch()
open(os.path.join(state.resolve(), "opened"), "a").close()
write_whole(state / "whole", b"")
(state / "link").symlink_to("nowhere")
os.link(state / "whole", state / "hard")
shutil.copy(state / "whole", os.fsencode(state / "odd\\n\\udcff*"))
socket.socket(socket.AF_UNIX).bind(str(state / "socket"))
socket.socket().bind(("127.0.0.1", 0))
tempfile.mkstemp(dir=state)
(state / "volumes").mkdir(exist_ok=True)
(state / "volumes/new").mkdir()
database = sqlite3.connect(state / "plugin.db")
database.executescript("pragma journal_mode=wal; create table a(b)")
for _ in range(50):
    write_whole(state / "whole", b"")
"""


def test_whatever_a_plugin_creates_is_deleted_but_not_the_users_earlier_or_later_files(state: Path) -> None:
    create(state, ["earlier"])
    run_agent(state, WRITES)
    run_agent(state, "")
    assert len(json.loads((state / RECORD).read_text())) < 15, "the names of drafts are dropped"
    create(state, OF_THE_USER)
    purge(state, state / "run")
    assert files(state) == sorted(["earlier", *OF_THE_USER])
    assert not (state / "volumes/new").exists()


def test_a_file_that_a_plugin_only_reads_or_changes_is_kept(state: Path) -> None:
    create(state, ["log", "photos/cat.jpg"])
    run_agent(state, "(state / 'photos').mkdir(exist_ok=True); open(state / 'log', 'a'); os.access(state / 'later', 0)")
    create(state, ["later"])
    purge(state, state / "run")
    assert files(state) == ["later", "log", "photos/cat.jpg"]


@pytest.mark.parametrize("record", ['["../outside", "", ".", "*", "volumes", 1]', "{", "1"])
def test_a_damaged_record_deletes_nothing_else(state: Path, record: str) -> None:
    create(state, ["../outside", *OF_THE_USER])
    (state / RECORD).write_text(record)
    purge(state, state / "run")
    assert files(state) == sorted(OF_THE_USER)
    assert (state.parent / "outside").exists()


@pytest.mark.parametrize(("method", "kept"), [("forget", ["left", "lock"]), ("renew", ["lock"])])
def test_a_machine_that_leaves_or_is_a_clone_keeps_the_users_files(state: Path, method: str, kept: list[str]) -> None:
    create(state, [name for name in OF_0_3_0 if name != "left"] + OF_THE_USER)
    run_agent(state, "(state / 'plugin').touch()")
    directory = StateDirectory(state)
    getattr(directory, method)()
    directory.release()
    assert files(state) == sorted(kept + OF_THE_USER)

"""The table of flags, against the help of k3s and the fake's own table.

`golden/*-flags.txt` have the names in `k3s server --help` and `k3s agent --help` of v1.38.0, which has all of 1.36 and
1.37. tests/system/kubernetes/test_k3s_behaviour.py compares both tables with the real program.
"""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_engine_k3s.flags import FLAGS, Kind, flag_for_variable, flag_of, removed_flags

from kairos_core.interfaces.changes import Effect
from kairos_testing.k3s.critical import critical_settings
from kairos_testing.k3s.flags import Options, flags_in

NEWEST = "v1.38.0+k3s1"
KINDS = {Kind.SWITCH: ("switch",), Kind.VALUE: ("value", "int"), Kind.LIST: ("list",), Kind.ADDRESSES: ("list",)}


@pytest.mark.parametrize("command", ["server", "agent"])
def test_both_tables_have_every_flag_in_the_help(command: str) -> None:
    listed = set((Path(__file__).parent / f"golden/{command}-flags.txt").read_text().split())
    assert "node-name" in listed
    assert listed - FLAGS.keys() == set()
    assert listed - flags_in(command, NEWEST).keys() == {"help"}


def test_each_row_agrees_with_the_fake() -> None:
    fakes = flags_in("server", NEWEST) | flags_in("agent", NEWEST)
    assert {name for name in FLAGS if "=" not in name} == {*fakes, *removed_flags((1, 38)), "help"}
    for name, fake in fakes.items():
        row = FLAGS[name]
        assert fake.kind in KINDS[row.kind], name
        assert (row.short, row.variable) == (fake.short, fake.variable), name


@pytest.mark.parametrize("minor", [31, 38, 39])
def test_a_removed_flag_is_gone_from_its_version_on(minor: int) -> None:
    assert removed_flags((1, minor)).keys().isdisjoint(flags_in("server", f"v1.{minor}.0+k3s1"))
    assert ("docker" in removed_flags((1, minor, 0))) is (minor == 39)


def test_the_flags_that_servers_compare_belong_to_the_cluster() -> None:
    critical = critical_settings(Options("server", [], {})).keys() - {"disable-service-lb"}
    assert all(FLAGS[name].scope for name in critical)
    local = {name for name in critical if FLAGS[name].effect is Effect.RESTART}
    assert local == {"disable-helm-controller", "secrets-encryption-provider"}  # no worker reads these


@given(st.text("abdeinr-=", max_size=20))
def test_every_name_has_a_row_and_only_those_of_the_table_are_known(name: str) -> None:
    assert flag_of(f"--{name}").is_known is (name.partition("=")[0] in FLAGS)
    assert flag_for_variable(name) == ""

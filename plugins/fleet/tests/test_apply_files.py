"""`p2p.files` on its way from the laptop to a machine's file of applied settings."""

import json
from types import SimpleNamespace

import pytest
from kairos_fleet.apply.layers import Layer, Selector, format_file, merge
from kairos_fleet.cli.apply_files import require_support
from kairos_fleet.settings import FleetSettings

from kairos_app.doctor.partial_config import read_partial_config
from kairos_core.config import parse_config
from kairos_sdk.errors import OperationError
from kairos_testing.agents import Network


def applied(tmp_path, contents):
    file = tmp_path / "change.yaml"
    file.write_text(
        json.dumps({"p2p": {"files": [{"path": path, "content": text} for path, text in contents.items()]}})
    )
    return read_partial_config(file)[0]


def test_files_are_merged_and_removed_by_their_exact_path(tmp_path):
    layers = [
        Layer(Selector(), applied(tmp_path, {"/etc/a.yaml": "a", "/etc/a.yaml.skip": "", "/etc/b": "old"})),
        Layer(Selector(), applied(tmp_path, {"/etc/b": "new\n"}), unset=("p2p.files./etc/a.yaml",)),
    ]
    config = parse_config([("own", Network.new(1).cloud_config()), ("applied", format_file(merge(layers)))])
    assert {each.path: each.text for each in config.p2p.files} == {"/etc/a.yaml.skip": "", "/etc/b": "new\n"}


class Machine(SimpleNamespace):
    __hash__ = object.__hash__


def test_a_machine_of_the_last_release_is_refused_only_if_it_would_get_a_file(tmp_path):
    values = applied(tmp_path, {"/etc/a": "a"})
    new = Machine(name="new", accepts=FleetSettings().accepts)
    old = Machine(name="old", accepts=("turns", "definition", "settings"))
    require_support({new: ({}, values), old: ({}, {})})
    with pytest.raises(OperationError, match="the Kairos on old is too old"):
        require_support({new: ({}, values), old: ({}, values)})

"""Where `kairos name add` stores a record."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_names import commands
from kairos_names.zone import MAX_RECORDS, RECORDS

from kairos_app.cli.signing import Signer


@pytest.fixture
def network(monkeypatch):
    network = SimpleNamespace(signed={}, unsigned={}, has_key=True)

    def put(value, *path):
        network.unsigned[path[-1]] = value

    def signed_values(_, prefix):
        return {key.removeprefix(prefix): value for key, value in network.signed.items()}

    client = SimpleNamespace(get=lambda *path: [] if path == ("machines",) else network.unsigned, put=put)
    signer = SimpleNamespace(set_value=network.signed.__setitem__)
    monkeypatch.setattr(commands, "ApiClient", lambda _: client)
    monkeypatch.setattr(Signer, "signed_values", signed_values)
    monkeypatch.setattr(Signer, "find", lambda *_: signer if network.has_key else None)
    return network


def add(name):
    return CliRunner().invoke(commands.add_name, [name, "10.1.0.50"])


@pytest.mark.parametrize("has_key", [True, False])
def test_a_record_is_either_signed_or_unsigned(network, has_key):
    network.has_key = has_key
    assert add("db").exit_code == 0
    record = {f"{RECORDS}db": ("10.1.0.50",)}
    assert (network.signed, network.unsigned) == ((record, {}) if has_key else ({}, record))


def test_signed_records_count_for_the_limit(network):
    network.signed |= {f"{RECORDS}db-{number}": ["10.1.0.9"] for number in range(MAX_RECORDS)}
    assert f"the maximum of {MAX_RECORDS} DNS records" in str(add("another").exception)
    assert add("db-0").exit_code == 0

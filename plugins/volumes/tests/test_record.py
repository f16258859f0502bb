"""The signed record of a backup, and its list of files."""

import json
import random
from contextlib import suppress
from dataclasses import replace

import pytest
from kairos_volumes.record import MAX_LIST, PATH, Record, format_files, parse_files, read_peers
from kairos_volumes.volume import Report, Volume

from kairos_core import ProtocolError
from kairos_sdk.blobs.store import Blob
from plugins.volumes.tests.records import identity, signed_record

ODD_VALUES = (None, True, -1, 1 << 70, 1.5, "", "../x", "\x1b[2J", [], [[]], ["a", 1], {}, {"a": 1})


def random_files(draw):
    digests = [draw.randbytes(32).hex() for _ in range(draw.randrange(1, 20))]
    files = {
        f"{draw.choice(['data', 'index', 'keys'])}/{each}": Blob(each, draw.randrange(1, 1 << 30)) for each in digests
    }
    return files | {"config": Blob(digests[0], 155)}


def damaged(content, draw):
    position = draw.randrange(len(content))
    return content[:position] + draw.randbytes(draw.randrange(3)) + content[position + draw.randrange(1, 3) :]


def test_a_record_survives_json():
    record = signed_record(live="its pods could not be frozen", order="ab12", frozen_ms=7)
    assert Record.from_json(json.loads(json.dumps(record.to_json()))) == record


def test_any_change_to_a_record_is_refused():
    draw, record = random.Random(0), signed_record()
    for _ in range(300):
        if (text := damaged(record.text.encode(), draw).decode("latin-1")) != record.text:
            with pytest.raises(ProtocolError):
                Record.from_json({"text": text, "signature": record.signature})


@pytest.mark.parametrize(
    "fields",
    [
        {"claim": "../../etc"},
        {"claim": "shop/db\n"},
        {"uid": "a/b"},
        {"repository": ".."},
        {"order": "a b"},
        {"files": Blob("0" * 64, MAX_LIST + 1)},
        {"machine": "x" * 3000},
        {"author": identity(2).peer_id},
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_a_signed_record_with_an_unsafe_field_is_refused(fields):
    with pytest.raises(ProtocolError):
        Record.from_json(replace(signed_record(), **fields).sign(identity(1)).to_json())


def test_odd_values_in_a_signed_record_raise_only_protocol_errors():
    content = json.loads(signed_record().text)
    for text in (json.dumps(content | {name: value}) for name in content for value in ODD_VALUES):
        signature = identity(1).sign(b"kairos volume backup 1" + text.encode()).hex()
        with suppress(ProtocolError):
            record = Record.from_json({"text": text, "signature": signature})
            assert f"{record.claim}{record.uid}{record.machine}{record.live}".isprintable()


@pytest.mark.parametrize("value", ODD_VALUES[:5], ids=repr)
def test_odd_messages_are_refused(value):
    for parse in (Record.from_json, Volume.from_json, read_peers):
        with pytest.raises(ProtocolError):
            parse(value)
    assert Report.from_json(value) is None


def test_a_second_record_for_the_same_files_has_another_name():
    assert signed_record().id != signed_record(password=b"useless").id


@pytest.mark.parametrize("seed", range(10))
def test_a_list_survives_formatting_and_damage_never_yields_an_unsafe_path(seed):
    draw = random.Random(seed)
    files = random_files(draw)
    content = format_files(files)
    assert parse_files(content) == files
    for _ in range(100):
        with suppress(ProtocolError):
            for path, blob in parse_files(damaged(content, draw)).items():
                assert PATH.fullmatch(path)
                assert path == "config" or path.endswith(blob.digest)


@pytest.mark.parametrize("line", ["../config {0} 1", "data/{0} {1} 1", "data/{0} {0} 0", "data/{0} {0}", "\xff"])
def test_a_list_with_an_invalid_line_is_refused(line):
    with pytest.raises(ProtocolError):
        parse_files(line.format("a" * 64, "b" * 64).encode("latin-1"))

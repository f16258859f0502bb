"""The bounded reader of tar files."""

import io
import tarfile
from contextlib import suppress

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kairos_sdk.host.tar_reader import TarLimits, open_tar

LIMITS = TarLimits(size=100_000, entries=20)
TYPES = [bytes([each]) for each in b"0125LKxgXS"]
PAX_FIELDS = ["size", "path", "GNU.sparse.size", "GNU.sparse.realsize", "GNU.sparse.map", "GNU.sparse.major"]


def header(name="file", size=0, kind=tarfile.REGTYPE, pax=None):
    info = tarfile.TarInfo(name)
    info.size = size
    info.type = kind
    info.pax_headers = pax or {}
    return info.tobuf(tarfile.PAX_FORMAT if pax else tarfile.GNU_FORMAT)


def read(data):
    with open_tar(io.BytesIO(data + bytes(1024)), LIMITS) as tar:
        return [(entry.name, tar.extractfile(entry).read()) for entry in tar if entry.isfile()]


@seed(1)
@given(
    st.lists(st.tuples(st.text("aé/", min_size=1, max_size=110).map("{}x".format), st.binary()), max_size=20),
    st.sampled_from([tarfile.GNU_FORMAT, tarfile.PAX_FORMAT]),
)
def test_an_archive_within_the_limits_is_read_unchanged(files, dialect):
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w", format=dialect) as tar:
        for name, content in files:
            info = tarfile.TarInfo(name)
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    assert read(output.getvalue()) == files


SIZES = st.sampled_from([0, 1, 512, 9000, 1 << 40, -1, -512, -1536])
PAX = st.dictionaries(st.sampled_from(PAX_FIELDS), SIZES.map(str) | st.sampled_from(["", "x", "0,0"]), max_size=2)
PIECES = st.one_of(
    st.builds(header, size=SIZES, kind=st.sampled_from(TYPES)),
    PAX.map(lambda fields: header(pax=fields)),
    st.binary(max_size=20).map(lambda data: data.ljust(512, b"\0")),
)


@seed(2)
@given(st.lists(st.tuples(PIECES, st.sampled_from([1, 1, 2, 30])), max_size=6))
def test_odd_headers_are_refused_or_stay_within_the_limits(pieces):
    with suppress(tarfile.TarError):
        files = read(b"".join(piece * count for piece, count in pieces))
        assert len(files) <= LIMITS.entries
        assert sum(len(content) for _, content in files) <= LIMITS.size


ODD = {
    "long name": (header(size=600 << 20, kind=tarfile.GNUTYPE_LONGNAME), "headers are too large"),
    "many long names": (header("n" * 5000) * 5, "headers are too large"),
    "chained names": (header(kind=tarfile.GNUTYPE_LONGNAME) * 2000, "headers are too large"),
    "global fields": (
        tarfile.TarInfo.create_pax_global_header({str(n): "" for n in range(50)}) + header(),
        "headers are too large",
    ),
    "entries": (header() * 21, "more than 20 entries"),
    "size": (header(size=1 << 30), "larger than 100.0 kB"),
    "size in pax": (header(pax={"GNU.sparse.realsize": str(1 << 50)}), "larger than"),
    "negative size": (header() + header(size=-512), "negative size|invalid"),
    "negative size in pax": (header() + header(pax={"size": "-512"}), "negative size|malformed"),
    "old sparse": (header(kind=tarfile.GNUTYPE_SPARSE), "sparse"),
    "sparse 0.0": (header(pax={"GNU.sparse.size": "1"}), "sparse"),
    "sparse 0.1": (header(pax={"GNU.sparse.map": "0,0"}), "sparse"),
    "sparse 1.0": (header(pax={"GNU.sparse.major": "1", "GNU.sparse.minor": "0"}), "sparse"),
}


@pytest.mark.parametrize("case", ODD)
def test_each_limit_is_named(case):
    data, reason = ODD[case]
    with pytest.raises(tarfile.TarError, match=reason):
        read(data)

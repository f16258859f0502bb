"""The status code of an HTTP response."""

import random

import pytest

from kairos_sdk.http_status import status_code


@pytest.mark.parametrize("response", [b"", b"HTTP/1.1 20", b"HTTP/1.1 2000", b"HTTP/1.1 099", b"SSH-2.0 200"])
def test_other_bytes_have_no_status_code(response):
    assert status_code(response) is None


def test_the_rest_of_a_response_does_not_matter():
    source = random.Random(1)
    for code in range(100, 600):
        rest = source.choice([b"", b" " + source.randbytes(20), b"\r\n" + source.randbytes(20)])
        assert status_code(b"HTTP/1.%d %d" % (source.randrange(2), code) + rest) == code

"""Files are read in the encoding that they carry, and others say where they stop being text."""

import pytest

from kairos_core.config.yaml.encoding import decode_text
from kairos_core.errors import ConfigError

TEXT = "#cloud-config\r\nhostname: straße\r\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("mark", ["\ufeff", ""])
def test_unicode_in_every_form_is_text(encoding: str, mark: str) -> None:
    assert decode_text(f"{mark}{TEXT}".encode(encoding)) == TEXT


def test_the_end_that_dos_wrote_is_no_part_of_the_text() -> None:
    assert decode_text(b"a: 1\r\n\x1a") == "a: 1\r\n"


def test_an_old_code_page_is_named_with_its_line() -> None:
    with pytest.raises(ConfigError, match=r"^is not UTF-8 text: byte 30 does not fit \(line 2, 0xdf; an old Windows"):
        decode_text(TEXT.encode("cp1252"))


def test_half_a_character_of_utf_16_is_an_error() -> None:
    with pytest.raises(ConfigError, match=r"^begins as UTF-16 text, but byte 5 does not fit\. Save it as UTF-8\."):
        decode_text("\ufeffa".encode("utf-16-le") + b"x")


@pytest.mark.parametrize("raw", [b"", b"\0", b"a", b"\xff\xfe", b"\xff\xfe\0\0"])
def test_the_shortest_files_are_text(raw: bytes) -> None:
    assert decode_text(raw) in {"", "\0", "a"}

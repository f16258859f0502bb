"""The encoding of a file is detected, and decoding errors name their position."""

import pytest

from kairos_core.errors import ConfigError
from kairos_core.yaml.encoding import decode_text

TEXT = "#cloud-config\r\nhostname: straße\r\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("mark", ["\ufeff", ""])
def test_utf_8_16_and_32_are_decoded_with_or_without_a_byte_order_mark(encoding: str, mark: str) -> None:
    assert decode_text(f"{mark}{TEXT}".encode(encoding)) == TEXT


def test_a_dos_end_of_file_marker_is_removed() -> None:
    assert decode_text(b"a: 1\r\n\x1a") == "a: 1\r\n"


def test_a_file_in_a_windows_encoding_gives_an_error_with_the_line_number() -> None:
    with pytest.raises(ConfigError, match=r"^is not UTF-8 text: byte 30 is invalid \(line 2, 0xdf; perhaps a Windows"):
        decode_text(TEXT.encode("cp1252"))


def test_a_truncated_utf_16_character_is_an_error() -> None:
    with pytest.raises(ConfigError, match=r"^begins as UTF-16 text, but byte 5 is invalid\. Save it as UTF-8\."):
        decode_text("\ufeffa".encode("utf-16-le") + b"x")


@pytest.mark.parametrize("raw", [b"", b"\0", b"a", b"\xff\xfe", b"\xff\xfe\0\0"])
def test_very_short_files_are_decoded(raw: bytes) -> None:
    assert decode_text(raw) in {"", "\0", "a"}

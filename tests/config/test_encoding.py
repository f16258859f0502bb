"""Files from Windows are read like others, and a decoding error names its line."""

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


@pytest.mark.parametrize("raw", [TEXT.encode("cp1252"), TEXT.encode("utf-16")[:-3]], ids=["code page", "cut"])
def test_an_undecodable_file_gives_an_error_with_its_name_and_the_line(raw: bytes) -> None:
    with pytest.raises(ConfigError, match=r"^a is not UTF-8 text: line 2 has an invalid byte\. Save it as UTF-8\.$"):
        decode_text(raw, "a")


@pytest.mark.parametrize("raw", [b"", b"\0", b"a", b"\xff\xfe", b"\xff\xfe\0\0"])
def test_very_short_files_are_decoded(raw: bytes) -> None:
    assert decode_text(raw) in {"", "\0", "a"}

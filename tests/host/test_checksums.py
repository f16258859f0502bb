"""The commands and install.sh read a file of checksums alike, in every form that `sha256sum -c` accepts."""

import re
import subprocess
from pathlib import Path

import pytest

from kairos_core.errors import EngineError
from kairos_sdk.host.checksums import parse_checksums

SUM, NAME = "0a" * 32, "kairos-1.0.0-linux-amd64.tar.gz"
SCRIPT = (Path(__file__).parents[2] / "plugins/deploy/kairos_deploy/builder/files/install.sh").read_text()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "form",
    [
        "{sum}  {name}",
        "{sum} *{name}\r\n",
        "  {upper}\t./{name}\n",
        "# Prüfsummen\n\n{sum} dist/{name}\n",
        "\\{sum}  a\\\\b/{name}\n",
        "SHA256 ({name}) = {sum}\n",
        "SHA2-256(./{name})= {upper}\r\n",
    ],
)
def test_a_checksum_is_found_in_any_form(form, encoding, tmp_path):
    content = form.format(sum=SUM, upper=SUM.upper(), name=NAME).encode(encoding)
    assert parse_checksums(content) == {NAME: SUM}
    (tmp_path / "SHA256SUMS").write_bytes(content)
    function = re.search(r"(?ms)^read_checksums\(\).*?^}", SCRIPT)[0]
    script = f'work=. architecture=amd64\nfetch() {{ :; }}\n{function}\nread_checksums; echo "$name $expected"'
    assert subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, text=True) == f"{NAME} {SUM}\n"


def test_the_file_beside_the_list_wins_over_its_namesake_in_a_directory():
    assert parse_checksums(f"{SUM}  k3s\n{'b' * 64}  arm64/k3s\n{SUM}  -\nabc  short\n") == {"k3s": SUM, "": SUM}


def test_an_undecodable_checksum_file_is_an_error_and_not_an_empty_list():
    with pytest.raises(EngineError, match="the checksum file is not UTF-8 text"):
        parse_checksums(f"# Prüfsummen\n{SUM}  k3s\n".encode("cp1252"))

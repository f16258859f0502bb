"""The option `--key`, with which a pod stays the same member when Kubernetes replaces it."""

from __future__ import annotations

import re
from pathlib import Path

import click

from kairos_sdk.text import decode_text

KEY_VARIABLE = "KAIROS_MEMBER_KEY_FILE"


def _key(_context: click.Context, _parameter: click.Parameter, file: Path | None) -> bytes | None:
    if file is None:
        return None
    with file.open("rb") as opened:
        text = decode_text(opened.read(400), is_lenient=True).strip()
    if not re.fullmatch("[0-9a-fA-F]{64}", text):
        raise click.BadParameter(f"{file} must contain 64 hexadecimal digits. Create it with: openssl rand -hex 32")
    return bytes.fromhex(text)


key_option = click.option(
    "--key",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    envvar=KEY_VARIABLE,
    callback=_key,
    help="File with a private key, to be the same member after a restart.  [default: a new key]",
)

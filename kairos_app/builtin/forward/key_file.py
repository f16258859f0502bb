"""The option `--key`, with which a pod stays the same member when Kubernetes replaces it."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from kairos_app.cli.options import SecretFile
from kairos_core.yaml.encoding import decode_text

KEY_VARIABLE = "KAIROS_MEMBER_KEY_FILE"


def _key(_context: click.Context, _parameter: click.Parameter, file: Path | None) -> bytes | None:
    if file is None:
        return None
    with file.open("rb") as opened:
        text = decode_text(opened.read(400), str(file)).strip()
    if not re.fullmatch("[0-9a-fA-F]{64}", text):
        raise click.BadParameter(f"{file} must contain 64 hexadecimal digits. Create it with: openssl rand -hex 32")
    return bytes.fromhex(text)


def key_option[F: Callable[..., Any]](envvar: str | None = None) -> Callable[[F], F]:
    """Return the option `--key`, which gives the command the key's 32 bytes, or None."""
    return click.option(
        "--key",
        type=SecretFile(path_type=Path, exists=True, dir_okay=False),
        envvar=envvar,
        callback=_key,
        help="File with a private key, to be the same member after a restart.  [default: a new key]",
    )

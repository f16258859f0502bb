"""Delivers a guest's wg-quick file: into a file, on standard output, or as a QR code on a terminal."""

from __future__ import annotations

import io
import os
import shutil
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO

import click

from kairos_app.api.sessions import sudo_or_own_uid
from kairos_app.cli.output import make_stdout_private, print_json, say
from kairos_core import ControlError
from kairos_core.system.files import open_private
from kairos_net_vpn.members import wgquick


@contextmanager
def private_file(output: Path | None) -> Iterator[BinaryIO | None]:
    """Create the file of --output before anything changes, and delete it if the block fails. Raises ControlError."""
    if output is None:
        yield None
        return
    try:
        file = open(output, "xb", buffering=0, opener=open_private)  # noqa: SIM115 - closed below
    except FileExistsError:
        raise ControlError(f"{output} already exists. Move it, or choose another --output.") from None
    except OSError as error:
        raise ControlError(f"cannot write {output}: {error.strerror}. Choose another --output.") from None
    try:
        with file:
            if sys.platform != "win32":
                with suppress(OSError):  # some file systems have no owners
                    os.fchown(file.fileno(), sudo_or_own_uid(), -1)
            yield file
    except BaseException:
        output.unlink(missing_ok=True)
        raise


def deliver(answer: Mapping[str, Any], private_key: str | None, file: BinaryIO | None, as_json: bool) -> None:
    """Write a guest's configuration to the file, or else to standard output. Raises OSError."""
    text = wgquick.format_file(answer, private_key)
    if file is not None:
        data = text.encode()
        while data:
            data = data[file.write(data) :]
        say(f"The configuration of the WireGuard guest {answer['name']} is in {file.name}.")
        return
    make_stdout_private()
    if as_json:
        print_json({**answer, "file": text})
        return
    click.echo(text, nl=False)
    if private_key and sys.stdout.isatty():
        _print_code(answer, private_key)


def _print_code(answer: Mapping[str, Any], private_key: str) -> None:
    from kairos_net_vpn.members import qr_codes  # noqa: PLC0415 - the other commands do not need its library

    code = qr_codes.encode(answer, private_key)
    drawing = io.StringIO()
    code.symbol.terminal(drawing, compact=True)
    lines = drawing.getvalue().splitlines()
    click.echo()
    for line in lines:
        click.secho(line, fg="bright_white", bg="black")  # a light theme would invert the code
    say("Open WireGuard on the phone, tap +, and scan this code. Kairos does not store its private key.")
    if len(lines[0]) > shutil.get_terminal_size().columns:
        say(f"The code needs {len(lines[0])} columns. Make the window wider, or the font smaller.")
    if len(code.nodes) < len(answer["nodes"]):
        say(f"The code has room for {', '.join(code.nodes)}. The text above it has all {len(answer['nodes'])} nodes.")

"""The options and questions with which a command reaches the copy outside the cluster."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import click

from kairos_core.yaml.encoding import decode_text, read_lines
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.offsite.destination import Destination, parse_destination


def service_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options whose values `ask_destination` takes."""
    for option in (
        click.option("--ca", metavar="FILE", default="", help="The certificate of the S3 service's private CA."),
        click.option("--region", default="", help="The region of the bucket, if the S3 service needs one."),
        click.option("--endpoint", metavar="URL", default="", help="The URL of the S3 service."),
    ):
        command = option(command)
    return command


def ask_destination(text: str, *, endpoint: str = "", region: str = "", ca: str = "") -> Destination:
    """Parse a destination. Ask for a bucket's access key, unless the environment has it. Raises KairosError.

    No option takes the key, because every user of a machine can see the arguments of a process.
    """
    with disk_errors(f"read {ca}"):
        certificate = decode_text(Path(ca).read_bytes(), ca) if ca else ""
    certificate = re.sub(r"\r\n?", "\n", certificate)
    destination = parse_destination(text, endpoint=endpoint, region=region, ca=certificate)
    if not destination.is_bucket:
        return destination
    piped = _piped_lines()
    access_key = os.environ.get("AWS_ACCESS_KEY_ID") or _ask("Access key ID", piped, is_secret=False)
    secret_key = os.environ.get("AWS_SECRET_ACCESS_KEY") or _ask("Secret key", piped, is_secret=True)
    return destination.with_credentials(access_key, secret_key)


def _piped_lines() -> Iterator[str]:
    """Yield the lines of standard input, which is read only when the first one is needed."""
    yield from read_lines(sys.stdin.buffer, "standard input")


def _ask(question: str, piped: Iterator[str], *, is_secret: bool) -> str:
    if sys.stdin.isatty():
        with redirect_stdout(sys.stderr):  # `input` writes the end of the prompt to standard output
            return str(click.prompt(question, hide_input=is_secret, err=True))
    if line := next(piped, ""):
        return line
    raise OperationError(
        "there is no terminal to ask for the access key. Set $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY"
    )

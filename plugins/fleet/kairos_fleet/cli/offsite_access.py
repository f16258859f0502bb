"""The options and questions with which a command reaches the copy outside the cluster."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from kairos_fleet.errors import disk_errors
from kairos_sdk.offsite.destination import Destination, parse_destination

_Command = TypeVar("_Command", bound=Callable[..., Any])


def service_options(command: _Command) -> _Command:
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
        certificate = Path(ca).read_text(errors="replace") if ca else ""
    destination = parse_destination(text, endpoint=endpoint, region=region, ca=certificate)
    if not destination.is_bucket:
        return destination
    access_key = os.environ.get("AWS_ACCESS_KEY_ID") or click.prompt("Access key ID", err=True)
    secret_key = os.environ.get("AWS_SECRET_ACCESS_KEY") or click.prompt("Secret key", hide_input=True, err=True)
    return destination.with_credentials(access_key, secret_key)

"""Shows the progress of the downloads that a command itself runs."""

from __future__ import annotations

import time

import click

from kairos_app.cli.progress import Progress, as_progress
from kairos_sdk.transfers.meter import REFRESH, TransferMeter
from kairos_sdk.transfers.watch import TransferState


class DownloadPrinter:
    """Prints the progress of a download, unless it is short."""

    def __init__(self) -> None:
        self._meter = TransferMeter()
        self._progress = Progress()
        self._quiet_until = time.monotonic() + REFRESH

    def __call__(self, state: TransferState) -> None:
        text = state.describe(self._meter)
        if time.monotonic() >= self._quiet_until:
            self._progress.report(f"  {text}")


def announce_download(url: str) -> DownloadPrinter:
    """Print that a download begins, and return the printer of its progress."""
    click.echo(as_progress(f"Downloading {url}"), err=True)
    return DownloadPrinter()

"""The loss handler that says if the copy outside the cluster ends with a machine."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import click

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.cli.loss_handlers import warning_if_unchecked
from kairos_app.cli.output import printable
from kairos_core.interfaces.loss import Loss, LossHandler
from kairos_fleet.definition.copies import SETTINGS, ExpectedCopy, read_copies
from kairos_fleet.offsite.advice import how_to_continue, title_of


class OutsideCopyLossHandler(LossHandler):
    """Names each copy that no other machine writes, and how to continue it."""

    def plan(self, loss: Loss) -> None:
        with warning_if_unchecked("Whether it writes the outside copy"), suppress(NotFoundError):  # no such plugin
            rows = ApiClient(loss.api).get("backups")["offsite"].get("writers", ())
            for line in ending_copies([copy for row in rows for copy in read_copies([row])], loss.peer):
                click.echo(printable(line))


def ending_copies(writers: Sequence[ExpectedCopy], peer: str) -> list[str]:
    """Return the lines of the plan for the copies of which this machine is the only writer."""
    lines = []
    for setting in SETTINGS:
        copies = [each for each in writers if each.setting == setting]
        if {each.peer for each in copies} == {peer}:
            lines.append(f"It writes {title_of(copies[0])}. That copy ends with this machine.")
            lines.append(f"To continue the copy, {how_to_continue(copies[0])}")
    return lines

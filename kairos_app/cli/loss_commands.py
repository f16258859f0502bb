"""Adapts the commands of a plugin for Kairos 0.4.0 or earlier to `LossHandler`."""

from __future__ import annotations

import inspect
from dataclasses import dataclass

import click

from kairos_core.interfaces.loss import Loss, LossHandler, Recovery
from kairos_core.registry.providers import Provider


@dataclass(frozen=True)
class LossCommands(LossHandler):
    """A plugin's commands `before-loss.NAME` and `after-loss.NAME`. It may lack either."""

    before: Provider | None
    after: Provider | None

    def plan(self, loss: Loss) -> None:
        self._run_before(loss, dry_run=True)

    def save(self, loss: Loss) -> None:
        self._run_before(loss, dry_run=False)

    def recover(self, recovery: Recovery) -> None:
        if offer := self.after:
            command = offer.create()
            arguments: dict[str, object] = {"api": recovery.api, "yes": recovery.yes}
            if recovery.destination is not None and "destination" in inspect.signature(command.callback).parameters:
                arguments["destination"] = recovery.destination
            click.get_current_context().invoke(command, **arguments)

    def _run_before(self, loss: Loss, *, dry_run: bool) -> None:
        if offer := self.before:
            wait = loss.timeout if loss.will_save else 0
            click.get_current_context().invoke(offer.create(), api=loss.api, peer=loss.peer, dry_run=dry_run, wait=wait)

"""Finds and calls the plugins' loss handlers."""

from __future__ import annotations

import inspect

import click

from kairos_app.cli import plugin_commands
from kairos_app.cli.output import printable
from kairos_core.errors import ControlError, KairosError
from kairos_core.interfaces.loss import Loss, LossHandler, Recovery

__all__ = ["after_loss_command", "before_loss_command", "is_left_out", "recover"]


def plan_loss(loss: Loss) -> None:
    """Let plugins print their part of the plan to give up a machine. Raises KairosError."""
    for handler in _handlers():
        handler.plan(loss)


def save_before_loss(loss: Loss) -> None:
    """Let plugins save what is on a machine. Raises KairosError."""
    for handler in _handlers():
        handler.save(loss)


def warn_of_losses(api: str | None, peer: str) -> None:
    """Let plugins say what is lost with a machine that is given up at once. Their errors must not prevent that."""
    for name in _names():
        try:
            _create(name).plan(Loss(api=api, peer=peer))
        except KairosError as error:
            click.echo(printable(f"Warning: the plugin {name} cannot say what is lost: {error}"), err=True)


def recover(recovery: Recovery) -> None:
    """Let each plugin bring back what was lost, even if another one fails. Raises KairosError at the end."""
    errors = []
    for name in _names():
        try:
            _create(name).recover(recovery)
        except KairosError as error:
            errors.append(error)
    if len(errors) > 1:
        raise ControlError("\n".join(map(str, errors)))
    if errors:
        raise errors[0]


def is_left_out(key: str, cluster: str) -> bool:
    """Return True if a plugin does not want a rebuild to sign this value again. Raises KairosError."""
    return any(each.create().leaves_out(key, cluster) for each in plugin_commands.loss_handler_offers().values())


def _handlers() -> list[LossHandler]:
    return [_create(name) for name in _names()]


def _names() -> list[str]:
    before = plugin_commands.plugin_command_names("before-loss")
    after = plugin_commands.plugin_command_names("after-loss")
    return sorted({*plugin_commands.loss_handler_offers(), *before, *after})


def _create(name: str) -> LossHandler:
    offer = plugin_commands.loss_handler_offers().get(name)
    return offer.create() if offer else _Commands(name)


class _Commands(LossHandler):
    """The commands `before-loss.NAME` and `after-loss.NAME` of a plugin for Kairos 0.4.0 or earlier."""

    def __init__(self, name: str) -> None:
        self._name = name

    def plan(self, loss: Loss) -> None:
        self._run_before(loss, dry_run=True)

    def save(self, loss: Loss) -> None:
        self._run_before(loss, dry_run=False)

    def recover(self, recovery: Recovery) -> None:
        if offer := plugin_commands.find_plugin_command(f"after-loss.{self._name}"):
            command = offer.create()
            arguments: dict[str, object] = {"api": recovery.api, "yes": recovery.yes}
            if recovery.destination is not None and "destination" in inspect.signature(command.callback).parameters:
                arguments["destination"] = recovery.destination
            click.get_current_context().invoke(command, **arguments)

    def _run_before(self, loss: Loss, *, dry_run: bool) -> None:
        if offer := plugin_commands.find_plugin_command(f"before-loss.{self._name}"):
            wait = loss.timeout if loss.will_save else 0
            click.get_current_context().invoke(offer.create(), api=loss.api, peer=loss.peer, dry_run=dry_run, wait=wait)


def run_before_loss(api: str | None, peer: str, *, dry_run: bool, wait: float) -> None:
    """Call the handlers with the arguments of a command `before-loss.NAME`. Raises KairosError."""
    for handler in _handlers():
        click.get_current_context().invoke(before_loss_command(handler), api=api, peer=peer, dry_run=dry_run, wait=wait)


def before_loss_command(handler: LossHandler) -> click.Command:
    """Return a handler as a command `before-loss.NAME`, for a plugin that has released such a command."""

    @click.command()
    @click.argument("peer")
    @click.option("--dry-run", is_flag=True)
    @click.option("--wait", type=float)
    @click.option("--api")
    def before_loss(peer: str, dry_run: bool, wait: float, api: str | None) -> None:
        if dry_run:
            handler.plan(Loss(api=api, peer=peer, will_save=bool(wait), timeout=wait))
        else:
            handler.save(Loss(api=api, peer=peer, will_save=True, timeout=wait))

    return before_loss


def after_loss_command(handler: LossHandler) -> click.Command:
    """Return a handler as a command `after-loss.NAME`, for a plugin that has released such a command."""

    @click.command()
    @click.option("--yes", "-y", is_flag=True)
    @click.option("--api")
    def after_loss(yes: bool, api: str | None, destination: object = None) -> None:
        handler.recover(Recovery(api=api, yes=yes, destination=destination))

    return after_loss

"""Generates the man page and the shell completions from the command line's own definitions."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

import click
from click.shell_completion import ShellComplete, get_completion_class

from kairos_app.cli import kairos
from kairos_app.cli.plugins.plugin_commands import find_plugin_command, plugin_command_names
from kairos_app.install.versions import COMPLETIONS, MAN_PAGE
from kairos_core.registry.builtin_names import is_own
from kairos_core.version import __version__

_HEAD = f""".TH KAIROS 1 "" "Kairos {__version__}" "User Commands"
.ad l
.SH NAME
kairos \\- form a Kubernetes cluster from machines that share one token
.SH COMMANDS
"""


def manuals() -> dict[str, str]:
    """Return the texts by their paths below `share`."""
    texts = {MAN_PAGE: _HEAD + "".join(f"{line}\n" for line in _section(click.Context(kairos, info_name="kairos")))}
    for shell, name in COMPLETIONS.items():
        kind = get_completion_class(shell)
        assert kind is not None
        # Not `kind.source`, which runs Bash to check its version.
        texts[name] = ShellComplete.source(kind(kairos, {}, "kairos", "_KAIROS_COMPLETE"))
    return texts


def _section(context: click.Context) -> Iterator[str]:
    """Yield the lines for a command and its subcommands, in the format of man(7)."""
    command = context.command
    yield f'.SS "{_escaped(" ".join((context.command_path, *command.collect_usage_pieces(context))))}"'
    yield from _paragraphs(command.help or "")
    options = (parameter for parameter in command.params if isinstance(parameter, click.Option))
    for record in filter(None, (option.get_help_record(context) for option in options)):
        yield from (".TP", f"\\fB{_escaped(record[0])}\\fR", _escaped(" ".join(record[1].split())))
    if command.epilog:
        yield from _paragraphs(command.epilog)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if _is_third_party(context, name):
                continue
            if child := command.get_command(context, name):
                yield from _section(click.Context(child, info_name=name, parent=context))


def _is_third_party(parent: click.Context, name: str) -> bool:
    """Return True for a command that a release does not have, although this installation does."""
    group = parent.command_path.split()[1:]
    if name not in plugin_command_names(".".join(group)):
        return False
    offer = find_plugin_command(".".join([*group, name]))
    return offer is None or not is_own(offer.distribution)


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in inspect.cleandoc(text).partition("\f")[0].split("\n\n"):
        is_verbatim = paragraph.startswith("\b")  # click's mark for a paragraph that must not be rewrapped
        lines = map(_escaped, paragraph.lstrip("\b\n").splitlines())
        yield from (".PP", ".nf", *lines, ".fi") if is_verbatim else (".PP", *lines)


def _escaped(line: str) -> str:
    text = line.replace("\\", "\\e").replace("-", "\\-").replace('"', "\\(dq").replace("'", "\\(aq")
    return "\\&" + "".join(each if each.isascii() else f"\\[u{ord(each):04X}]" for each in text)

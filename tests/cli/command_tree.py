"""Prints the arguments and options of every command, as JSON.

`test_flags.py` runs this script on the source of a release, whose directory is the argument.
"""

import json
import sys
import tomllib
from importlib.metadata import EntryPoint, EntryPoints
from pathlib import Path

import click

from kairos_app.cli import kairos


def walk(command=kairos, parent=None, name="kairos"):
    """Yield the context of each command and group."""
    context = click.Context(command, parent, name, terminal_width=78)
    yield context
    if isinstance(command, click.Group):
        for each in command.list_commands(context):
            yield from walk(command.get_command(context, each), context, each)


def describe(parameter, context):
    kind = parameter.type.to_info_dict()
    for detail in ("func", "mode"):  # how the command reads a value is not part of the command line
        kind.pop(detail, None)
    default = str(parameter.get_default(context))
    return {
        "choices": list(kind.pop("choices", ())),
        "type": json.loads(json.dumps(kind, default=str)),
        "is_switch": getattr(parameter, "is_flag", False),
        "default": "None" if default == "Sentinel.UNSET" else default,  # the command receives None for both
        **{name: getattr(parameter, name) for name in ("required", "multiple", "nargs", "envvar")},
    }


def parameters(context):
    """Return the description of each flag by its name, and of each argument by its position."""
    arguments = [each for each in context.command.params if isinstance(each, click.Argument)]
    found = {f"argument {number}": describe(each, context) for number, each in enumerate(arguments, 1)}
    for option in context.command.params:
        if isinstance(option, click.Option):
            found |= {flag: describe(option, context) for flag in (*option.opts, *option.secondary_opts)}
    return found


def entry_points_of(source):
    for file in (source / "pyproject.toml", *source.glob("plugins/*/pyproject.toml")):
        for group, points in tomllib.loads(file.read_text())["project"].get("entry-points", {}).items():
            yield from (EntryPoint(name, value, group) for name, value in points.items())


if __name__ == "__main__":
    try:
        from kairos_app.cli.plugins import plugin_commands
    except ImportError:
        from kairos_app.cli import plugin_commands  # where 0.8.0 has it

    source = Path(sys.argv[1])
    assert Path(plugin_commands.__file__).is_relative_to(source)
    plugin_commands._installed = lambda: EntryPoints(entry_points_of(source))
    json.dump({context.command_path: parameters(context) for context in walk()}, sys.stdout)

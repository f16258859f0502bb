"""`kairos help` and `kairos completion`: the commands that describe the command line itself."""

from __future__ import annotations

import click
from click.shell_completion import CompletionItem, get_completion_class

from kairos_app.cli.group import SHOW_ALL


def _find_command(root: click.Context, words: tuple[str, ...]) -> click.Context:
    """Return the context of a command, given its name and the names of its groups. Raises click.UsageError."""
    context = root
    for name in words:
        group = context.command
        if not isinstance(group, click.Group):
            raise click.UsageError(f"{context.command_path} has no subcommand {name!r}.", context)
        _, command, _ = group.resolve_command(context, [name])
        if command is None:  # during shell completion, click does not raise
            raise click.UsageError(f"No such command {name!r}.", context)
        context = click.Context(command, context, name, resilient_parsing=root.resilient_parsing)
    return context


def _complete_commands(context: click.Context, _: click.Parameter, incomplete: str) -> list[CompletionItem]:
    try:
        found = _find_command(context.find_root(), context.params["words"] or ())
    except click.UsageError:
        return []
    return found.command.shell_complete(found, incomplete)


@click.command("help")
@click.argument("words", nargs=-1, metavar="[COMMAND]...", shell_complete=_complete_commands)
@click.option("--all", "show_all", is_flag=True, help="List all commands, not only the everyday ones.")
@click.pass_context
def help_command(context: click.Context, words: tuple[str, ...], show_all: bool = False) -> None:
    """Show the help of a command."""
    context.meta[SHOW_ALL] = show_all
    click.echo(_find_command(context.find_root(), words).get_help())


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the completion script for bash, zsh or fish.

    To enable completion, add one line to the startup file of your shell:

    \b
      ~/.bashrc                    source <(kairos completion bash)
      ~/.zshrc, after compinit     source <(kairos completion zsh)
      ~/.config/fish/config.fish   kairos completion fish | source
    """
    script = get_completion_class(shell)
    assert script is not None
    source = script(context.find_root().command, {}, "kairos", "_KAIROS_COMPLETE").source()
    # click's script for fish would cut each description at its first comma.
    click.echo(source.replace('string split "," ', 'string split --max 1 "," '))

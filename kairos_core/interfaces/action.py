"""Describes a `kairos` command that the dashboard of `kairos bridge` may run for a signed-in user. No I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any

MAX_VALUE = 1000
"""Characters in the value of a parameter."""


@dataclass(frozen=True, slots=True)
class ActionParameter:
    """A value that the user provides. The value must match `pattern` (default: a peer ID), and not start with `-`.

    `template` turns the value into one argument of the command. With `is_list`, each word becomes an argument.
    """

    name: str
    pattern: str = r"[A-Za-z0-9]+"
    template: str = "{}"
    _: KW_ONLY
    is_optional: bool = False
    is_list: bool = False

    def arguments(self, value: object) -> list[str]:
        """Return the command's arguments for a value. Raises ValueError if the value is missing or invalid."""
        if value is None or value == "":
            if self.is_optional:
                return []
            raise ValueError(f"the argument {self.name} is missing")
        if not isinstance(value, str) or len(value) > MAX_VALUE or not value.isprintable():
            raise ValueError(f"the argument {self.name} must be one line of at most {MAX_VALUE} characters")
        words = value.split() if self.is_list else [value]
        for word in words:
            if word.startswith("-") or not re.fullmatch(self.pattern, word, re.ASCII):
                raise ValueError(f"{word!a} is not a valid value for the argument {self.name}")
        return [self.template.format(word) for word in words]


@dataclass(frozen=True, slots=True)
class DashboardAction:
    """A `kairos` command that the dashboard may run.

    `command` is the fixed part of the command line. In it, `{config}` stands for the cloud-config file.

    - `has_plan`: the command has `--dry-run` and `--yes`. The dashboard shows the dry run as its confirmation. The
      bridge then repeats the dry run, and starts the command only if the plan is the same.
    - `checks_plan`: the bridge also omits `--yes`, and confirms only if the command itself prints that plan.
    - `needs_key`: the command does not work in a network without an operator key.
    - `is_read_only`: the bridge stops the command when the page closes. Other commands run to their end.
    - `follow`: for a command that can succeed before its work is done. It gets a function that reads a path of the API,
      such as `get("machines")`, and the user's values. It yields what it waits for, and is resumed every second until
      it returns. It raises KairosError if the work fails.
    """

    name: str
    command: str
    parameters: tuple[ActionParameter, ...] = ()
    _: KW_ONLY
    has_plan: bool = False
    checks_plan: bool = False
    needs_key: bool = False
    is_read_only: bool = False
    follow: Callable[[Callable[..., Any], Mapping[str, str]], Iterator[str]] | None = None

    def arguments(self, values: Mapping[str, object], config: str = "") -> list[str]:
        """Return the arguments of `kairos` for the user's values. Raises ValueError for an invalid or unknown value."""
        if unknown := values.keys() - {each.name for each in self.parameters}:
            raise ValueError(f"the action {self.name} has no argument {min(unknown)[:40]!a}")
        given = (word for each in self.parameters for word in each.arguments(values.get(each.name)))
        return [*(word.format(config=config) for word in self.command.split()), *given]

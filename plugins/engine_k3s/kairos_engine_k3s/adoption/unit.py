"""Reads a systemd unit as systemd does: its settings, its variables and its command.

Source: systemd.syntax(7), systemd.exec(5) for the variables, and systemd.service(5), "Command lines".
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from kairos_core import EngineError
from kairos_sdk.service.installed_files import Disk

UNITS = "/etc/systemd/system"

_PIECE = re.compile(r"""'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)"|([^\s'"\\]|\\.)""")
"""A part of a word: a text in single or double quotes, or one character outside of them."""

_WORD = re.compile(f"(?:{_PIECE.pattern})+")
_ESCAPES = {"\\": "\\", '"': '"', "'": "'", "n": "\n", "s": " ", "t": "\t"}
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


@dataclass(frozen=True, slots=True)
class Line:
    """One setting of a unit. Its value may be a secret."""

    file: str
    section: str
    key: str
    value: str = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Unit:
    """A service. `files` are its unit file and its drop-ins, and `variable_files` the variables that each file sets."""

    name: str
    files: tuple[str, ...]
    lines: tuple[Line, ...]
    command: tuple[str, ...] = field(repr=False)
    environment: Mapping[str, str] = field(repr=False)
    variable_files: Mapping[str, frozenset[str]]

    def value(self, key: str) -> str:
        """Return the last value of a setting, or ""."""
        return next((line.value for line in reversed(self.lines) if line.key == key), "")


def read_unit(disk: Disk, name: str, files: Sequence[str]) -> Unit:
    """Read the service `name` from its unit file and its drop-ins, in that order. Raises EngineError."""
    lines = tuple(line for file in files for line in parse_lines(file, disk.read(file) or "", name))
    environment = {}
    for line in _listed(lines, "Environment"):
        for word in _words(line, _without_specifiers(line)):
            variable, _, value = word.partition("=")
            environment[variable] = value
    variable_files = {}
    for line in _listed(lines, "EnvironmentFile"):  # these override Environment=, wherever they stand
        pattern = _without_specifiers(line).removeprefix("-").lstrip("/")
        for path in sorted(disk.root.glob(pattern)):
            file = f"/{path.relative_to(disk.root)}"
            variables = parse_variables(file, disk.read(file) or "")
            variable_files[file] = frozenset(variables)
            environment |= variables
    starts = _listed(lines, "ExecStart")
    if len(starts) != 1:
        raise EngineError(f"{name}.service has {len(starts)} lines ExecStart=, instead of one")
    return Unit(
        name=name,
        files=tuple(files),
        lines=lines,
        command=_command(starts[0], environment),
        environment=environment,
        variable_files=variable_files,
    )


def parse_lines(file: str, text: str, name: str) -> Iterator[Line]:
    """Yield the settings in a file of the service `name`, with that name in place of its specifiers."""
    names = {"%N": name, "%p": name, "%n": f"{name}.service"}
    section = ""
    for line in _joined(text):
        if line.startswith("["):
            section = line
        elif "=" in line:
            key, _, value = line.partition("=")
            value = re.sub("%.", lambda found: names.get(found[0], found[0]), value)
            yield Line(file, section, key.strip(), value.strip())


def parse_variables(file: str, text: str) -> dict[str, str]:
    """Return the variables in an environment file. Raises EngineError for a value of several lines."""
    variables = {}
    for line in text.split("\n"):
        name, equals, value = (part.strip() for part in line.partition("="))
        if not (equals and _VARIABLE.fullmatch(name)):  # a comment, or `export NAME=`, which systemd ignores too
            continue
        if found := re.fullmatch(r"'([^']*)'", value):
            variables[name] = found[1]
        elif found := re.fullmatch(r'"((?:[^"\\]|\\.)*)"', value):
            variables[name] = re.sub(r'\\(["\\`$])', r"\1", found[1])
        elif re.fullmatch(r"""(?!['"])(?:[^\\]|\\.)*""", value):
            variables[name] = re.sub(r"\\(.)", r"\1", value)
        else:
            raise EngineError(f"cannot read {name} in {file}. Write its value on one line, in one pair of quotes")
    return variables


def split_words(text: str) -> list[str]:
    """Split a value at its spaces, and remove quotes and escapes. Raises ValueError."""
    if _WORD.sub("", text).strip():
        raise ValueError("a quote is not closed")
    words = (found[0] for found in _WORD.finditer(text))
    return ["".join(_unescaped("".join(piece)) for piece in _PIECE.findall(word)) for word in words]


def _unescaped(text: str) -> str:
    try:
        return re.sub(r"\\(.)", lambda found: _ESCAPES[found[1]], text)
    except KeyError:
        raise ValueError("it has an unusual escape with a backslash") from None


def _joined(text: str) -> Iterator[str]:
    """Yield the lines without comments. A backslash at the end continues a line, also across a comment."""
    pending = ""
    for line in map(str.strip, f"{text}\n".removeprefix("\ufeff").split("\n")):
        if line.startswith(("#", ";")):
            continue
        backslashes = len(line) - len(line.rstrip("\\"))
        if backslashes % 2:
            pending += f"{line[:-1]} "
        else:
            yield pending + line
            pending = ""


def _listed(lines: Sequence[Line], key: str) -> list[Line]:
    """Return the lines of a setting that may be repeated. An empty value drops the earlier ones."""
    found: list[Line] = []
    for line in lines:
        if line.key == key:
            found = [*found, line] if line.value else []
    return found


def _without_specifiers(line: Line) -> str:
    if re.search("%[A-Za-z]", line.value.replace("%%", "")):
        raise EngineError(f"{line.key}= in {line.file} has a specifier with %. Write its value instead")
    return line.value.replace("%%", "%")


def _words(line: Line, text: str) -> list[str]:
    try:
        return split_words(text)
    except ValueError as error:
        raise EngineError(f"cannot read {line.key}= in {line.file}: {error}") from None


def _command(line: Line, environment: Mapping[str, str]) -> tuple[str, ...]:
    command = []
    for word in _words(line, _without_specifiers(line)):
        if re.fullmatch(r"\$\w+", word):
            command += _words(line, environment.get(word[1:], ""))
        else:
            command.append(re.sub(r"\$\$|\$\{(\w+)\}", lambda m: environment.get(m[1], "") if m[1] else "$", word))
    return tuple(command)

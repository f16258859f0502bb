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

_PIECE = re.compile(r"""'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)"|([^ \t\n'"\\]|\\.)""")
"""A part of a word: a text in single or double quotes, or one character outside of them."""

_WORD = re.compile(f"(?:{_PIECE.pattern})+")
_ESCAPES = {"\\": "\\", '"': '"', "'": "'", "n": "\n", "s": " ", "t": "\t"}
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_SPACE = " \t\n"
"""systemd does not count a no-break space, which a line from a web page may have."""

_QUOTED = re.compile(r"""[ \t]*(?:'([^']*)'|"((?:[^"\\]|\\.)*)")""", re.DOTALL)
_ENTRY = re.compile(
    r"[ \t\n]*(?:(?P<comment>[#;][^\n]*)|"
    rf"(?P<name>[^\n][^=\n]*)=(?P<quoted>(?:{_QUOTED.pattern})*)[ \t]*(?P<rest>(?:[^\\\n]|\\.)*)|"
    r"[^\n]*)",
    re.DOTALL,
)
"""A comment, an assignment, or another line of an environment file. Quotes count only at the start of a value."""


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
        """Return the last value of a setting in the section [Service], or ""."""
        return next((line.value for line in reversed(_of_service(self.lines, key))), "")


def read_unit(disk: Disk, name: str, files: Sequence[str]) -> Unit:
    """Read the service `name` from its unit file and its drop-ins, in that order. Raises EngineError."""
    lines = tuple(line for file in files for line in parse_lines(file, disk.read(file) or "", name))
    environment = {}
    for line in _listed(lines, "Environment"):
        for word in _words(line, _without_specifiers(line)):
            variable, equals, value = word.partition("=")
            if equals and _VARIABLE.fullmatch(variable):
                environment[variable] = value
    variable_files = {}
    for line in _listed(lines, "EnvironmentFile"):  # these override Environment=, wherever they stand
        pattern = _without_specifiers(line).removeprefix("-").lstrip("/")
        for path in sorted(disk.root.glob(pattern)) if pattern else ():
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
        elif section and "=" in line:  # a drop-in whose author forgot [Service] has no effect
            key, _, value = line.partition("=")
            value = re.sub("%.", lambda found: names.get(found[0], found[0]), value)
            yield Line(file, section, key.strip(_SPACE), value.strip(_SPACE))


def parse_variables(file: str, text: str) -> dict[str, str]:
    """Return the variables in an environment file. Raises EngineError if their ends are unclear."""
    variables = {}
    for entry in _ENTRY.finditer(f"{text}\n"):
        if (entry["comment"] or "").endswith("\\"):  # it continues in the next line, but only before systemd 254
            raise EngineError(f"cannot read {file}: a comment ends with a backslash")
        if (entry["rest"] or "").startswith(("'", '"')):
            raise EngineError(f"cannot read {file}: a quote is not closed")
        name = (entry["name"] or "").rstrip(_SPACE)
        if not _VARIABLE.fullmatch(name):  # a comment, or `export NAME=`, which systemd ignores too
            continue
        quoted = (single or _unquoted(double, r'["\\`$\n]') for single, double in _QUOTED.findall(entry["quoted"]))
        rest = re.sub(r"(\\.)|[ \t]+\Z", lambda found: found[1] or "", entry["rest"], flags=re.DOTALL)
        variables[name] = "".join(quoted) + _unquoted(rest, ".")
    return variables


def _unquoted(text: str, escaped: str) -> str:
    """Remove each backslash before a character that matches `escaped`. A line break goes with it."""
    return re.sub(rf"\\({escaped})", lambda found: found[1].strip("\n"), text, flags=re.DOTALL)


def split_words(text: str) -> list[str]:
    """Split a value at its spaces, and remove quotes and escapes. Raises ValueError."""
    if _WORD.sub("", text).strip(_SPACE):
        raise ValueError("a quote is not closed, or a space follows the backslash at the end of a line")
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
    for line in f"{text}\n".removeprefix("\ufeff").split("\n"):
        if line.lstrip(_SPACE).startswith(("#", ";")):
            continue
        backslashes = len(line) - len(line.rstrip("\\"))
        if backslashes % 2:
            pending += f"{line[:-1]} "
        else:
            yield (pending + line).strip(_SPACE)
            pending = ""


def _of_service(lines: Sequence[Line], key: str) -> list[Line]:
    return [line for line in lines if (line.section, line.key) == ("[Service]", key)]


def _listed(lines: Sequence[Line], key: str) -> list[Line]:
    """Return the lines of a setting that may be repeated. An empty value drops the earlier ones."""
    found: list[Line] = []
    for line in _of_service(lines, key):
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
        if re.match(r"\$[^{$]", word):
            command += _words(line, environment.get(word[1:], ""))
        else:
            command.append(re.sub(r"\$\$|\$\{(\w+)\}", lambda m: environment.get(m[1], "") if m[1] else "$", word))
    return tuple(command)

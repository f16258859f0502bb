"""Generates a new plugin project that is ready to install.

A backend, such as a transport, gets the methods and docstrings of its abstract class, so it always matches the
installed version of Kairos. An engine, and each kind that is not a backend, gets a small example that works.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from string import Template
from textwrap import dedent, indent

import kairos_core
from kairos_core import interfaces
from kairos_core.errors import PluginError
from kairos_core.interfaces.job import Job
from kairos_core.interfaces.peer_service import PeerService

_NAME = re.compile(r"[a-z][a-z0-9_]{0,30}")

_STANDARD = {
    "AsyncIterator": "collections.abc",
    "Iterable": "collections.abc",
    "Mapping": "collections.abc",
    "AbstractAsyncContextManager": "contextlib",
}
"""The standard library module of each name that the method signatures use."""


@dataclass(frozen=True, slots=True)
class Pattern:
    """The values that the templates need for one kind of plugin."""

    prefix: str  # of the package name, as in the first-party plugins
    interface: type
    check: str  # module.function in kairos_testing
    needs_directory: bool = False
    is_async: bool = True
    template: str = "provider"


PATTERNS = {
    "discovery": Pattern("discovery", interfaces.Discovery, "discoveries.check_discovery"),
    "transport": Pattern("transport", interfaces.Transport, "transports.check_transport"),
    "ledger_store": Pattern(
        "store", interfaces.LedgerStore, "stores.check_ledger_store", needs_directory=True, is_async=False
    ),
    "network": Pattern("net", interfaces.Network, "networks.check_network"),
    "engine": Pattern("engine", interfaces.Engine, "engine_conformance.check_engine_on_machine", template="engine"),
    "job": Pattern("job", Job, "jobs.check_job", template="job"),
    "peer_service": Pattern("service", PeerService, "peer_services.check_peer_service", template="peer_service"),
}

_WITHOUT_CLASS = {
    "commands": "command",
    "routes": "routes",
    "actions": "actions",
    "loss_handler": "loss_handler",
    "extension": "extension",
}
"""The template for each kind of plugin that has no abstract class."""


def write_project(kind: str, name: str, directory: Path) -> list[Path]:
    """Write a plugin project and return its files. Raises PluginError for an invalid name or a non-empty directory."""
    if not _NAME.fullmatch(name):
        raise PluginError(f"{name!r} is not a valid plugin name: begin with a letter; use a-z, 0-9 and _.")
    written = []
    try:
        if directory.exists() and any(directory.iterdir()):
            raise PluginError(f"{directory} is not empty. Name an empty or a new directory.")
        for path, text in _project(kind, name):
            file = directory / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            written.append(file)
    except OSError as error:
        raise PluginError(f"{directory} cannot be written: {error.strerror}. Name another directory.") from error
    return written


def _project(kind: str, name: str) -> Iterator[tuple[str, str]]:
    pattern = PATTERNS.get(kind)
    words = _words(kind, name, pattern)
    source = "provider" if pattern else _WITHOUT_CLASS[kind]
    test = "engine_test" if kind == "engine" else f"{source}_test"  # an engine changes the machine, so it runs in a lab
    yield "pyproject.toml", _filled("pyproject", words)
    yield "README.md", _filled("readme", words)
    yield f"{words['package']}/__init__.py", _filled(pattern.template if pattern else source, words)
    yield f"{words['package']}/py.typed", ""
    yield f"tests/test_{name}.py", _filled(test, words)


def _filled(template: str, words: dict[str, str]) -> str:
    text = files("kairos_app").joinpath("cli", "templates", f"{template}.txt").read_text()
    return Template(text).substitute(words)


def _words(kind: str, name: str, pattern: Pattern | None) -> dict[str, str]:
    prefix = pattern.prefix if pattern else _WITHOUT_CLASS[kind]
    package = f"kairos_{prefix}_{name}"
    for_tests = ["pytest-asyncio>=1"] if pattern and pattern.is_async else []
    words = {
        "kind": kind.replace("_", " ") if pattern else _WITHOUT_CLASS[kind],
        "hook": f"register_{kind}",
        "name": name if pattern else name.replace("_", "-"),
        "function": name,
        "package": package,
        "distribution": package.replace("_", "-"),
        "declarations": _filled("extension_points", {"package": package}) if kind == "extension" else "",
        "extra": "".join(f', "{need}"' for need in for_tests),
    }
    return {**words, **_class_words(name, pattern)} if pattern else words


def _class_words(name: str, pattern: Pattern) -> dict[str, str]:
    interface = pattern.interface.__name__
    body = "\n\n".join(_method(method) for method in _abstract_methods(pattern.interface))
    module, _, check = pattern.check.partition(".")
    signatures = re.sub(r'""".*?"""', "", body, flags=re.DOTALL)
    ours = set(re.findall(r"\w+", signatures)) & set(vars(kairos_core)["__all__"])  # the type stub has no __all__
    standard = {(home, word) for word, home in _STANDARD.items() if re.search(rf"\b{word}\b", signatures)}
    made = f"{''.join(part.title() for part in name.split('_'))}{interface}"
    lines = [f"from {home} import {word}" for home, word in sorted(standard)]
    lines += ["from pathlib import Path"] if pattern.needs_directory else []
    return {
        "interface": interface,
        "made": made,
        "methods": indent(body, "    "),
        "init": _INIT if pattern.needs_directory else "",
        "standard": "".join(f"{line}\n" for line in lines) + "\n" * bool(lines),
        "ours": ", ".join(sorted({*ours, interface, "Register", "hookimpl"})),
        "module": module,
        "check": check,
        "test": "async def" if pattern.is_async else "def",
        "wait": "await " if pattern.is_async else "",
        "argument": "tmp_path: Path" if pattern.needs_directory else "",
        "make": f"lambda: {made}(directory=tmp_path)" if pattern.needs_directory else made,
        "test_imports": "from pathlib import Path\n\n" if pattern.needs_directory else "",
    }


_INIT = """
    def __init__(self, directory: Path) -> None:
        \"\"\"Keep everything below this directory; open nothing before the first call.\"\"\"
        self.directory = directory
"""


def _abstract_methods(interface: type) -> Iterator[str]:
    for member in vars(interface).values():
        if getattr(member, "__isabstractmethod__", False):
            yield dedent(inspect.getsource(member))


def _method(source: str) -> str:
    text = source.replace("@abstractmethod\n", "").rstrip()
    return f"{text}\n    raise NotImplementedError"

"""Only the files that docs/decisions/code.md names may change the interpreter, or reach into a library.

The test kit is exempt, because its simulations replace the operating system on purpose.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

TRICK = re.compile(
    r"gc\.\w+|unittest\.mock|threading\.set(trace|profile)"
    r"|sys\.(modules|meta_path|path_hooks|addaudithook|set(switchinterval|trace|profile|recursionlimit))"
)

ALLOWED = {
    "kairos_app/cli/__init__.py": {"gc.freeze", "gc.set_threshold"},
    "kairos_core/host/memory.py": {"gc.collect", "gc.disable", "gc.enable", "gc.freeze"},
    "kairos_core/host/partial_import.py": {"sys.modules"},
    "kairos_core/registry/providers.py": {"sys.modules"},
    "plugins/net_vpn/kairos_net_vpn/host/socket_marks.py": {"sys.addaudithook"},
    "plugins/transport_tls/kairos_transport_tls/contexts.py": {"sys.unraisablehook"},
}


def imported_names(nodes: list[ast.AST]) -> dict[str, str]:
    """Return the full name of all that a module imports, by its name in the module."""
    names = {}
    for node in nodes:
        if isinstance(node, ast.ImportFrom):
            names |= {each.asname or each.name: f"{node.module}.{each.name}" for each in node.names}
        elif isinstance(node, ast.Import):
            names |= {each.asname or each.name: each.name for each in node.names}
    return names


def tricks(source: str) -> Iterator[str]:
    """Yield the names that match TRICK, and each attribute of an imported name that the source replaces."""
    nodes = list(ast.walk(ast.parse(source)))
    imported = imported_names(nodes)
    yield from filter(TRICK.match, imported.values())
    for node in nodes:
        match node:
            case ast.Attribute(ast.Name(name), attribute, ast.Load()) if name in imported:
                yield from filter(TRICK.match, [f"{imported[name]}.{attribute}"])
            case ast.Attribute(owner, _, ast.Store() | ast.Del()) | ast.Call(ast.Name("setattr"), [owner, *_]):
                path = f"{ast.unparse(owner)}."
                if "(" not in path and any(path.startswith(f"{name}.") for name in imported):
                    yield ast.unparse(node)


def test_the_source_has_only_the_allowed_tricks() -> None:
    files = [*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")]
    found = {file.relative_to(ROOT).as_posix(): set(tricks(file.read_text())) for file in files}
    assert {file: names for file, names in found.items() if names} == ALLOWED


def test_each_allowed_trick_is_explained() -> None:
    page = (ROOT / "docs/decisions/code.md").read_text()
    assert [file for file in ALLOWED if f"`{file}`" not in page] == []


@pytest.mark.parametrize(
    "source",
    [
        "import sys; sys.modules['_hashlib'] = None",
        "import sys; sys.stdout = Rewriter(sys.stdout)",
        "from sys import setswitchinterval",
        "import gc as collector; collector.disable()",
        "import minio.api; minio.api.Minio._execute = ours",
        "from minio import Minio; setattr(Minio, '_execute', ours)",
    ],
)
def test_a_trick_is_found(source: str) -> None:
    assert list(tricks(source))

"""Code written against the released version keeps importing: its modules, classes and functions are read from git."""

import ast
import io
import subprocess
import sys
import tarfile
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
RELEASE = "a69363a0"
DISTRIBUTIONS = ["kairos_core", "kairos_testing", *sorted(path.name for path in ROOT.glob("plugins/*/kairos_*"))]

REMOVED = {
    line.split()[0]
    for line in (ROOT / "tests/removed_names.txt").read_text().splitlines()
    if line and not line.startswith("#")
}


@cache
def released_modules():
    """Return the syntax tree of each released module, by name."""
    archive = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True).stdout
    modules = {}
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for member in tar:
            parts = Path(member.name).with_suffix("").parts
            start = next((at for at, part in enumerate(parts) if part in DISTRIBUTIONS), None)
            if start is not None and member.name.endswith(".py") and parts[-1] != "__main__":
                name = ".".join(parts[start:]).removesuffix(".__init__")
                modules[name] = ast.parse(tar.extractfile(member).read())
    return modules


def exported(tree):
    for node in tree.body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
            return set(ast.literal_eval(node.value))
    return set()


def defined(tree):
    kinds = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    return {node.name for node in tree.body if isinstance(node, kinds) and not node.name.startswith("_")}


@pytest.mark.filterwarnings("ignore:kairos_.* is deprecated:DeprecationWarning")
@pytest.mark.parametrize("distribution", DISTRIBUTIONS)
def test_every_released_module_class_and_function_can_be_imported(distribution):
    missing = set()
    for name, tree in released_modules().items():
        if name.partition(".")[0] == distribution and name != "kairos_core.testing":
            module = import_module(name)
            assert [each for each in exported(tree) if not hasattr(module, each)] == [], name
            missing |= {f"{name}:{each}" for each in defined(tree) if not hasattr(module, each)}
    assert missing == {name for name in REMOVED if name.startswith(f"{distribution}.")}


def run_python(code):
    return subprocess.run([sys.executable, "-Walways", "-c", code], capture_output=True, text=True, check=True).stderr


def test_the_released_plugin_api_gives_no_warning():
    names = exported(released_modules()["kairos_core"])
    assert len(names) > 80
    assert run_python(f"from kairos_core import {', '.join(names)}") == ""


def test_importing_an_old_module_path_warns_and_names_the_replacement():
    warnings = run_python("from kairos_core.node.gate import Gate")
    assert "<string>:1: DeprecationWarning: kairos_core.node.gate is deprecated; use kairos_core.node.enrol" in warnings
    assert "kairos_core.node.gate.Gate is deprecated; use kairos_core.node.enrollment.Enrollment" in warnings


def test_an_old_plugin_module_path_works_as_the_first_import():
    assert "use kairos_net_vpn.host.prefixes" in run_python("import kairos_net_vpn.machine.prefixes")

"""Code written against a released version keeps working: its names and signatures are read from git."""

import ast
import io
import json
import os
import runpy
import subprocess
import sys
import tarfile
from functools import cache, reduce
from importlib import import_module
from pathlib import Path

import pytest

import kairos_core

ROOT = Path(__file__).parent.parent
RELEASES = ("a69363a0", "d64500a3", "672f4b32", "52c48c7f")
DISTRIBUTIONS = ["kairos_core", "kairos_testing", *sorted(path.name for path in ROOT.glob("plugins/*/kairos_*"))]

NOT_IMPORTABLE = ("kairos_core.testing", "kairos_core.system.windows", "kairos_deploy.builder.files.sitecustomize")
"""An alias of the test kit, a module for Windows, and one for the Python of a release archive."""

SIGNATURES = ROOT / "tests/released_signatures.py"
POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")


def listed(name):
    lines = (ROOT / "tests" / name).read_text().splitlines()
    return {line.split()[0] for line in lines if line and not line.startswith("#")}


REMOVED, CHANGED = listed("removed_names.txt"), listed("changed_signatures.txt")


@cache
def released_archive(release):
    return subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True, check=True).stdout


@cache
def released_modules(release):
    """Return the syntax tree of each released module, by name."""
    modules = {}
    with tarfile.open(fileobj=io.BytesIO(released_archive(release))) as tar:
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
            # Since 0.2.0 the core computes its list: see `released_api`.
            return set(ast.literal_eval(node.value)) if isinstance(node.value, ast.List | ast.Tuple) else set()
    return set()


def released_api():
    """Return the names that `kairos_core` has exported in any release."""
    with tarfile.open(fileobj=io.BytesIO(released_archive(RELEASES[-1]))) as tar:
        stub = ast.parse(tar.extractfile("kairos_core/__init__.pyi").read())
    names = {each.asname for node in stub.body if isinstance(node, ast.ImportFrom) for each in node.names}
    return (names - {None}) | exported(released_modules(RELEASES[0])["kairos_core"])


def defined(tree):
    kinds = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    return {node.name for node in tree.body if isinstance(node, kinds) and not node.name.startswith("_")}


@pytest.mark.filterwarnings("ignore:kairos_.* is deprecated:DeprecationWarning")
@pytest.mark.parametrize("distribution", DISTRIBUTIONS)
def test_every_released_module_class_and_function_can_be_imported(distribution):
    missing = set()
    for name, tree in (each for release in RELEASES for each in released_modules(release).items()):
        if name.partition(".")[0] == distribution and name not in NOT_IMPORTABLE:
            module = import_module(name)
            assert [each for each in exported(tree) if not hasattr(module, each)] == [], name
            missing |= {f"{name}:{each}" for each in defined(tree) if not hasattr(module, each)}
    assert missing == {name for name in REMOVED if name.startswith(f"{distribution}.")}


def accepts_the_same_calls(old, new):
    if old is None or new is None:
        return old is None
    old, new = (
        [(at if kind == POSITIONAL[0] else name, kind, optional) for at, (name, kind, optional) in enumerate(each)]
        for each in (old, new)
    )
    before, after = ([name for name, kind, _ in each if kind in POSITIONAL] for each in (old, new))
    required, needed = (
        {name for name, kind, optional in each if not optional and "VAR" not in kind} for each in (old, new)
    )
    keywords = {name for name, kind, _ in old if kind == "KEYWORD_ONLY"}
    return after[: len(before)] == before and needed <= required and keywords <= {name for name, _, _ in new}


def released_signatures(release, directory):
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=released_archive(release), check=True)
    path = os.pathsep.join(map(str, (directory, directory / "testing", *directory.glob("plugins/*"))))
    argv = [sys.executable, SIGNATURES, *(name for name in DISTRIBUTIONS if name in released_modules(release))]
    return json.loads(subprocess.check_output(argv, env={**os.environ, "PYTHONPATH": path}))


@pytest.mark.filterwarnings("ignore:kairos_.* is deprecated:DeprecationWarning")
@pytest.mark.timeout(600)
def test_every_released_function_class_and_method_accepts_the_same_arguments(tmp_path):
    released = [each for release in RELEASES for each in released_signatures(release, tmp_path / release).items()]
    assert {"kairos_core.node.gate:Gate", "kairos_fleet.fleet:Fleet"} <= {name for name, _ in released}
    parameters, changed = runpy.run_path(str(SIGNATURES))["parameters"], set()
    for name, old in released:
        module, attributes = name.split(":")
        if f"{module}:{attributes.partition('.')[0]}" not in REMOVED:
            value = reduce(lambda parent, key: getattr(parent, key, None), attributes.split("."), import_module(module))
            changed |= set() if accepts_the_same_calls(old, parameters(value)) else {name}
    assert changed == CHANGED


def test_no_name_of_the_stable_api_is_listed_as_removed_or_changed():
    stable = released_api()
    for module, _, name in (each.partition(":") for each in REMOVED | CHANGED):
        trees = [modules[module] for modules in map(released_modules, RELEASES) if module in modules]
        assert trees, module
        assert all(name.partition(".")[0] not in exported(tree) for tree in trees)
        assert not (module.startswith("kairos_core.") and name.partition(".")[0] in stable), name


def run_python(code):
    return subprocess.run([sys.executable, "-Walways", "-c", code], capture_output=True, text=True, check=True).stderr


def test_the_names_that_kairos_core_exports_are_frozen():
    aliases = kairos_core._ALIASES.keys()
    assert set(kairos_core.__all__) - aliases == released_api() - aliases


def test_the_released_plugin_api_gives_no_warning():
    names = released_api()
    assert len(names) > 200
    assert run_python(f"from kairos_core import {', '.join(names)}") == ""


def test_importing_an_old_module_path_warns_and_names_the_replacement():
    warnings = run_python("from kairos_core.node.gate import Gate")
    assert "<string>:1: DeprecationWarning: kairos_core.node.gate is deprecated; use kairos_core.node.enrol" in warnings
    assert "kairos_core.node.gate.Gate is deprecated; use kairos_core.node.enrollment.Enrollment" in warnings


def test_an_old_plugin_module_path_works_as_the_first_import():
    assert "use kairos_net_vpn.host.prefixes" in run_python("import kairos_net_vpn.machine.prefixes")


@pytest.mark.parametrize(
    ("owner", "old", "new"),
    [
        ("kairos_core.agent.agent:Node", "twins", "clone_detection"),
        ("kairos_core.agent.agent:Node", "doorkeeper", "enrollment"),
        ("kairos_core.agent.agent:Node", "detours", "nat_traversal"),
        ("kairos_core.node.state_machine:PureNode", "steering", "reconciler"),
        ("kairos_core.node.state_machine:PureNode", "governance", "signed_orders"),
        ("kairos_core.runtime.reconciler_driver:ReconcilerDriver", "steering", "reconciler"),
        ("kairos_testing.simulator.node:SimulatedNode", "steering", "reconciler"),
    ],
)
def test_the_released_name_of_an_attribute_can_be_read_and_set(owner, old, new):
    module, name = owner.split(":")
    instance = object.__new__(getattr(import_module(module), name))
    setattr(instance, old, value := object())
    assert vars(instance) == {new: value}
    assert getattr(instance, old) is value

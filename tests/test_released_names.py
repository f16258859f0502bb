"""Code written against a released version keeps working: its names and signatures are read from git."""

import ast
import hashlib
import json
import subprocess
import sys
import tempfile
from functools import cache, reduce
from importlib import import_module
from pathlib import Path

import pytest

import kairos_core
from kairos_testing.kubernetes.cache import cached
from tests import released_signatures
from tests.released.sources import COMMITS, ROOT, ask, read_file, unpack

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")


def listed(name):
    lines = (ROOT / "tests" / name).read_text().splitlines()
    return {line.split()[0] for line in lines if line and not line.startswith("#")}


REMOVED, CHANGED = listed("removed_names.txt"), listed("changed_signatures.txt")


@cache
def released_modules(version):
    """Return the description of each released module, by name. A release never changes, so it is cached on disk."""
    script = Path(released_signatures.__file__)

    def fill(directory):
        with tempfile.TemporaryDirectory() as temporary:
            source = unpack(version, Path(temporary))
            places = ("kairos_*", "testing/kairos_*", "plugins/*/kairos_*")
            modules = ask(source, script, *(each.name for place in places for each in source.glob(place)))
        (directory / "modules.json").write_text(json.dumps(modules))

    # Inherited signatures depend on Python and on the libraries.
    inputs = script.read_bytes() + (ROOT / "constraints.txt").read_bytes() + sys.version.encode()
    directory = cached(f"names-{COMMITS[version]}-{hashlib.sha256(inputs).hexdigest()[:12]}", fill)
    return json.loads((directory / "modules.json").read_text())


def released_api():
    """Return the names that `kairos_core` has exported in any release."""
    first, *_, last = COMMITS
    stub = ast.parse(read_file(last, "kairos_core/__init__.pyi"))
    names = {each.asname for node in stub.body if isinstance(node, ast.ImportFrom) for each in node.names}
    return (names - {None}) | set(released_modules(first)["kairos_core"]["exported"])


def all_modules():
    return [each for version in COMMITS for each in released_modules(version).items()]


@pytest.mark.filterwarnings("ignore:kairos_.* is deprecated:DeprecationWarning")
def test_every_released_module_class_and_function_can_be_imported():
    missing = set()
    for name, old in all_modules():
        module = import_module(name)
        missing |= {f"{name}:{each}" for each in (*old["exported"], *old["defined"]) if not hasattr(module, each)}
    assert missing == REMOVED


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


@pytest.mark.filterwarnings("ignore:kairos_.* is deprecated:DeprecationWarning")
def test_every_released_function_class_and_method_accepts_the_same_arguments():
    released = [(f"{name}:{key}", each) for name, old in all_modules() for key, each in old["signatures"].items()]
    packages = {name.partition(".")[0] for name, _ in released}
    assert {"kairos_core", "kairos_sdk", "kairos_app", "kairos_testing", "kairos_fleet"} <= packages
    assert "kairos_core.node.gate:Gate" in dict(released)
    changed = set()
    for name, old in released:
        module, attributes = name.split(":")
        if f"{module}:{attributes.partition('.')[0]}" not in REMOVED:
            value = reduce(lambda parent, key: getattr(parent, key, None), attributes.split("."), import_module(module))
            changed |= set() if accepts_the_same_calls(old, released_signatures.parameters(value)) else {name}
    assert changed == CHANGED


def test_no_name_of_the_stable_api_is_listed_as_removed_or_changed():
    stable = released_api()
    for module, _, name in (each.partition(":") for each in REMOVED | CHANGED):
        versions = [old for each, old in all_modules() if each == module]
        assert versions, module
        assert all(name.partition(".")[0] not in old["exported"] for old in versions), name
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

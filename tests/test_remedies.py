"""Every command that a finding suggests has a system test with the marker `remedy`, or a reason why it has none."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
SOURCES = [*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")]
REMEDY_ARGUMENT = {"Finding": 3, "Problem": 2, "AgentError": 1, "HungAgentError": 1, "LeftError": 1}
GROUPS = "cluster|engine|role|operator|vpn|name|ledger|plugins|backup|rollout|node|volume|notify"
COMMAND = re.compile(
    rf"(?<![\w/.-])(kairos (?:(?:{GROUPS}) )?[a-z][a-z-]*|ip (?:rule|route|link|address)|nft insert|kubectl \w+"
    r"|systemctl [a-z-]+"
    r"|(?:apt|chcon|chmod|firewall-cmd|journalctl|mkdir|modprobe|mv|rm|sed|swapoff|sysctl|timedatectl|useradd)"
    r"(?= |$))"
)

ONLY_SHOW = {
    *("kairos doctor", "kairos status", "kairos engine logs", "kairos plugins list", "kairos vpn peers", "journalctl"),
    *("kairos ledger get", "kairos create-config", "kairos generate-token", "kairos backup list", "ip address"),
    *("ip route", "kairos cluster list", "kairos operator show"),
    *("kubectl get", "kubectl describe", "kubectl version", "kairos volume list", "kairos logs", "kairos open"),
}
"""Commands that print something and change nothing, so they cannot clear a finding."""

CANNOT_RUN = {
    "apt": "lab machines share the host's packages",
    "chcon": "it needs a kernel that enforces SELinux",
    "modprobe": "lab machines share the host's kernel modules",
    "swapoff": "lab machines share the host's swap",
    "timedatectl": "lab machines share the host's clock",
}


def remedy_texts(tree: ast.Module, shared: dict[str, list[ast.AST]]) -> Iterator[str]:
    """Yield the strings from which a module builds its remedies, following variables, constants and functions."""
    definitions = shared | definitions_in(tree)
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    pending: list[ast.AST] = []
    for call in calls:
        if at := REMEDY_ARGUMENT.get(getattr(call.func, "id", "")):
            pending += [*call.args[at:], *(each.value for each in call.keywords if each.arg == "remedy")]
    seen = set()
    while pending:
        for node in ast.walk(pending.pop()):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value
            elif isinstance(node, ast.Name) and node.id not in seen:
                seen.add(node.id)
                pending += definitions.get(node.id, [])


def definitions_in(tree: ast.Module) -> dict[str, list[ast.AST]]:
    found: dict[str, list[ast.AST]] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            for name in ast.walk(node.targets[0] if isinstance(node, ast.Assign) else node.target):
                found.setdefault(getattr(name, "id", ""), []).append(node.value)
        elif isinstance(node, ast.FunctionDef):
            found.setdefault(node.name, []).extend(node.body[bool(ast.get_docstring(node)) :])
    return found


def constants_in(text: str) -> dict[str, list[ast.AST]]:
    """Return the constants that other modules can import from a module."""
    assignments = [node for node in ast.parse(text).body if isinstance(node, ast.Assign | ast.AnnAssign)]
    return {name: nodes for name, nodes in definitions_in(ast.Module(assignments, [])).items() if name.isupper()}


def marked_commands() -> Iterator[str]:
    """Yield the arguments of the marker `remedy`. It reads the source, because a run may collect only this file."""
    for path in ROOT.glob("tests/system/**/test_*.py"):
        for arguments in re.findall(r"^@pytest\.mark\.remedy\(([^)]+)\)", path.read_text(), re.MULTILINE):
            yield from ast.literal_eval(f"[{arguments}]")


def test_every_command_that_doctor_suggests_is_listed_as_tested_or_exempt() -> None:
    texts = {path: path.read_text() for path in SOURCES}
    constants = {name: nodes for text in texts.values() for name, nodes in constants_in(text).items()}
    trees = {path: ast.parse(text) for path, text in texts.items() if any(name in text for name in REMEDY_ARGUMENT)}
    known = {*marked_commands(), *ONLY_SHOW, *CANNOT_RUN}
    found = {
        command: str(path.relative_to(ROOT))
        for path, tree in trees.items()
        for text in remedy_texts(tree, constants)
        for command in COMMAND.findall(text)
    }
    assert found.keys() >= {"chmod", "kairos start", "kairos cluster confirm"}
    missing = {command: path for command, path in found.items() if command not in known}
    assert missing == {}, "write a system test in which the command clears the finding, and mark it remedy(COMMAND)"

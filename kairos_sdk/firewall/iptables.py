"""Reads the rules of iptables, in its legacy and nftables variants, and converts them to nft's JSON format.

nft does not list legacy rules, and it hides the details of iptables' matches. Sources: iptables-extensions(8),
libnftables-json(5).
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kairos_sdk.firewall.iptables_programs import save_rules
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.nftables import read_ruleset

Entry = Mapping[str, Any]

_FAMILIES = {"ip": "iptables", "ip6": "ip6tables"}
_HOOKS = ("PREROUTING", "INPUT", "FORWARD")
_TARGETS = {"ACCEPT": "accept", "DROP": "drop", "REJECT": "reject", "RETURN": "return", "NFQUEUE": "queue"}
_MARKING = ("MARK", "CONNMARK")
_IGNORED = ("-m", "--comment", "--limit", "--limit-burst", "--nfacct-name")
"""Options with one argument that do not decide whether the first packet matches."""


def read_all_rules() -> list[Entry] | None:
    """Return the loaded rules of nftables and iptables in nft's JSON format; None if none can be read."""
    native = read_ruleset()
    ruleset = list(native or ())
    is_read = native is not None
    for family, program in _FAMILIES.items():
        if saved := save_rules(program, is_legacy=False):
            ruleset = _replaced(ruleset, list(convert(saved.text, family, saved.command)))
            is_read = True
        if _has_legacy_tables(family):
            saved = save_rules(program, is_legacy=True)
            ruleset += convert(saved.text, family, saved.command, is_legacy=True) if saved else _unreadable(family)
            is_read = is_read or saved is not None
    return ruleset if is_read else None


def has_legacy_rules() -> bool:
    """Return True if iptables-legacy filters packets. The kernel does not report changes of its rules."""
    return any(map(_has_legacy_tables, _FAMILIES))


def convert(saved: str, family: str, program: str, *, is_legacy: bool = False) -> Iterator[Entry]:
    """Convert iptables-save output to nft's JSON. A chain's `command` key names the program that edits it. No I/O."""
    table = ""
    name = ""
    chains = set[str]()
    for line in saved.splitlines():
        if line.startswith("*"):
            name = line[1:]
            chains = set()
            table = f"legacy-{name}" if is_legacy else name
        elif line.startswith(":"):
            chain, policy, *_ = line[1:].split()
            chains.add(chain)
            command = program if name == "filter" else f"{program} -t {name}"
            base = {"hook": chain.lower(), "policy": policy.lower()} if chain in _HOOKS and name != "nat" else {}
            yield {"chain": {"family": family, "table": table, "name": chain, "command": command, **base}}
        elif line.startswith("-A "):
            try:
                expressions = list(_expressions(shlex.split(line)[2:], family, chains))
            except ValueError, IndexError:
                expressions = [{"xt": None}]
            yield {"rule": {"family": family, "table": table, "chain": line.split()[1], "expr": expressions}}


def _expressions(words: list[str], family: str, chains: set[str]) -> Iterator[Entry]:
    operator = "=="
    while words:
        option = words.pop(0)
        if option == "!":
            operator = "!="
            continue
        if option in ("-j", "-g"):
            if words[0] in chains:
                yield {"jump" if option == "-j" else "goto": {"target": words[0]}}
            elif words[0] in _TARGETS:
                yield {_TARGETS[words[0]]: None}
            elif words[0] in _MARKING:
                yield {"mangle": {"key": {"meta": {"key": "mark"}}}}
            return  # other targets, such as LOG, let the packet continue
        if option in _IGNORED:
            words.pop(0)
        elif sides := _match(option, words[0] if words else "", family):
            words.pop(0)
            yield {"match": {"op": operator, "left": sides[0], "right": sides[1]}}
        else:
            yield {"unknown": option}
            while words and not words[0].startswith(("-", "!")):
                words.pop(0)
        operator = "=="


def _match(option: str, value: str, family: str) -> tuple[Entry, Any] | None:
    """Return the left and right side of the nftables match for an option of iptables; None if it is not known."""
    found: tuple[Entry, Any] | None = None
    names = value.lower().split(",")
    if option in ("-s", "-d"):
        address, _, length = value.partition("/")
        found = (
            {"payload": {"protocol": family, "field": f"{option[1]}addr"}},
            {"prefix": {"addr": address, "len": length}},
        )
    elif option in ("-i", "-o"):
        found = {"meta": {"key": f"{option[1]}ifname"}}, value.replace("+", "*")
    elif option == "-p":
        found = {"meta": {"key": "l4proto"}}, value
    elif option in ("--dport", "--dports", "--sport", "--sports"):
        ranges = [{"range": [int(each.split(":")[0]), int(each.split(":")[-1])]} for each in names]
        found = {"payload": {"protocol": "th", "field": option[2:7]}}, ranges
    elif option in ("--ctstate", "--state"):
        found = {"ct": {"key": "state"}}, names
    elif option == "--dst-type":
        found = {"fib": {"result": "type", "flags": ["daddr"]}}, names
    elif option == "--mark":
        found = {"meta": {"key": "mark"}}, int(value.partition("/")[0], 0)
    elif option == "--rt-type":
        found = {"exthdr": {"name": "rt"}}, value
    return found


def _replaced(ruleset: Sequence[Entry], converted: Sequence[Entry]) -> list[Entry]:
    """In an nft ruleset, replace each chain that iptables manages with the version read from iptables."""
    managed = set(map(_chain_of, converted))
    return [*(entry for entry in ruleset if _chain_of(entry) not in managed), *converted]


def _chain_of(entry: Entry) -> tuple[Any, ...]:
    body = entry.get("chain") or entry.get("rule") or {}
    return body.get("family"), body.get("table"), body.get("name" if "chain" in entry else "chain")


def _unreadable(family: str) -> Iterator[Entry]:
    """Yield chains with an unknown verdict, for legacy tables that no installed program can list."""
    for hook in ("input", "forward"):
        yield {"chain": {"family": family, "table": "legacy", "name": hook, "hook": hook}}
        yield {"rule": {"family": family, "table": "legacy", "chain": hook, "expr": [{"xt": None}]}}


def _has_legacy_tables(family: str) -> bool:
    return "filter" in read_or_empty(Path(f"/proc/net/{family}_tables_names"))

"""Runs the host's iptables programs, or the copies that k3s and k0s bring for a host without them. Blocking.

Sources: iptables-save(8), iptables-restore(8); k3s-io/k3s-root, scripts/package; docs.k0sproject.io, networking.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import NamedTuple

from kairos_sdk.errors import OperationError
from kairos_sdk.host.nftables import BUNDLES, NFT_TIMEOUT


class SavedRules(NamedTuple):
    """The output of iptables-save. `path` is that variant's iptables, and `command` what a user types to run it."""

    command: str
    path: str
    text: str


def save_rules(program: str, *, is_legacy: bool, bundles: Sequence[Path] = BUNDLES) -> SavedRules | None:
    """Return the rules of one variant of "iptables" or "ip6tables"; None if it has none, or they cannot be read."""
    variant = "legacy" if is_legacy else "nft"
    for command, path in _candidates((program, f"{program}-{variant}"), bundles):
        try:
            text = _run([f"{path}-save"])
        except OperationError:
            continue
        header, has_table, _ = text.partition("\n*")
        if has_table and ("(nf_tables)" not in header) == is_legacy:
            return SavedRules(command, path, text)
    return None


def delete_chains(prefixes: tuple[str, ...], bundles: Sequence[Path] = BUNDLES) -> None:
    """Delete the chains whose names have one of these prefixes, and the rules that jump to them.

    A rule whose comment begins with a prefix is deleted too: kube-router adds such rules to the built-in chains.
    This covers both IP families and both variants. Other rules are not written again, so another program may change
    them meanwhile. Raises OperationError, after it has deleted all that it can.
    """
    errors = []
    for program, is_legacy in product(("iptables", "ip6tables"), (False, True)):
        if saved := save_rules(program, is_legacy=is_legacy, bundles=bundles):
            for script in deletion_scripts(saved.text, prefixes):
                try:
                    _run([f"{saved.path}-restore", "--noflush", "--wait"], script)
                except OperationError as error:
                    errors.append(error)
    if errors:
        raise errors[0]


def deletion_scripts(saved: str, prefixes: tuple[str, ...]) -> Iterator[str]:
    """Yield the input for `iptables-restore --noflush`, for each table that has something to delete. No I/O."""
    for table in f"\n{saved}".split("\n*")[1:]:
        name, *lines = table.split("\n")
        declared = (line[1:].partition(" ")[0] for line in lines if line.startswith(":"))
        chains = [chain for chain in declared if chain.startswith(prefixes)]
        rules = (line.removeprefix("-A ") for line in lines if line.startswith("-A "))
        jumps = tuple(f" {option} {chain}" for chain in chains for option in ("-j", "-g"))
        commands = [
            f"-D {rule}"
            for rule in rules
            if not rule.startswith(prefixes) and (rule.endswith(jumps) or _comment(rule).startswith(prefixes))
        ]
        # The chains jump to each other, so all must be empty before the first can be deleted.
        commands += [f"-F {chain}" for chain in chains]
        commands += [f"-X {chain}" for chain in chains]
        if commands:
            yield "\n".join([f"*{name}", *commands, "COMMIT\n"])


def _comment(rule: str) -> str:
    """Return a rule from the start of its comment on, or "" if it has none."""
    return rule.partition(" --comment ")[2].removeprefix('"')


def _candidates(names: Sequence[str], bundles: Sequence[Path]) -> Iterator[tuple[str, str]]:
    """Yield the command and the path of each name. Like k3s, prefer the host's program."""
    for name in names:
        if found := shutil.which(f"{name}-save") or shutil.which(f"{name}-save", path="/usr/sbin:/sbin"):
            yield name, found.removesuffix("-save")
        else:
            paths = (str(directory / name) for directory in bundles)
            yield from ((path, path) for path in paths if shutil.which(f"{path}-save"))


def _run(command: Sequence[str], script: str = "") -> str:
    try:
        done = subprocess.run(
            command, input=script, capture_output=True, text=True, errors="replace", check=False, timeout=NFT_TIMEOUT
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise OperationError(f"cannot run {command[0]}: {error}") from None
    if done.returncode:
        raise OperationError(f"{command[0]} failed: {' '.join(done.stderr.split())}")
    return done.stdout

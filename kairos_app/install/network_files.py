"""Keeps the state files that are valid in one network only from following a machine into another network.

network             the network that those files in the state directory belong to; see `network_name`
networks/<name>/    those files of a network that the machine was in before. They come back if it returns

The files keep their paths and formats, because plugins read them too.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core.errors import ConfigError
from kairos_core.host.damaged_files import is_lines, is_whole, keep_copy, read_copy, read_intact
from kairos_core.host.files import APPLIED_SETTINGS, write_whole
from kairos_core.system.files import is_present, sync_to_disk

if TYPE_CHECKING:
    from kairos_core.config import Config

FILES = (APPLIED_SETTINGS, "working-arguments.json", "rejected-arguments.json", "leased-address")
"""The saved arguments contain applied settings, and Kubernetes would fall back to them."""

_RECORD = "network"  # the file that names the network to which the state files belong
_ASIDE = "networks"  # the directory with the state files of other networks
_VOTER = "voter-"  # the prefix of marker files, which a network's name follows


def network_name(config: Config) -> str:
    """Name a configuration's network and `p2p.network_id`. Secret rotation and the operator key do not change it."""
    from kairos_core.crypto.keyring import Keyring  # noqa: PLC0415 - most commands need no cryptography
    from kairos_core.crypto.token import parse_token  # noqa: PLC0415

    if config.p2p is None:
        return "standalone"
    network = Keyring(parse_token(config.p2p.network_token.get_secret_value())).network
    return f"{network.hex()[:8]}-{config.p2p.network_id}"


def with_applied(documents: Sequence[tuple[str, str]], state: Path = Path("/var/lib/kairos")) -> list[tuple[str, str]]:
    """Append what `kairos apply` has set in the network that this machine's files name. Raises ConfigError.

    This only repairs damaged files on disk, and gives the same result before and after `enter_network`.
    """
    current = state / APPLIED_SETTINGS
    with suppress(PermissionError):  # only root can look into the state directory
        if documents and (is_present(current) or is_present(state / _ASIDE)) and (name := _named_by(documents)):
            is_current = files_network(state, name) == name and is_present(current)
            file = current if is_current else state / _ASIDE / name / APPLIED_SETTINGS
            if (content := _read_applied(file)) is not None:
                return [*documents, (str(current), content.decode(errors="replace"))]
    return list(documents)


def _read_applied(file: Path) -> bytes | None:
    """Return the content of a file of applied settings, or None if it is missing or lost. Raises ConfigError."""
    try:
        return read_intact(file, lambda content: is_whole(content, read_copy(file)))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError(f"the file {file} cannot be read: {error.strerror}. Check its owner and the disk.") from None


def files_network(state: Path, configured: str) -> str:
    """Return the network that the files in the state directory belong to, given the network that is configured now.

    A directory without the record still has a marker for each network in which the agent ran.
    """
    with suppress(OSError, ValueError):
        if (name := read_intact(state / _RECORD, is_lines).decode().strip()) and Path(name).name == name:
            return name
    markers = sorted(state.glob(f"{_VOTER}*"), key=lambda marker: marker.stat().st_mtime)
    known = [marker.name.removeprefix(_VOTER) for marker in markers]
    has_moved = known and configured not in known and is_present(state / APPLIED_SETTINGS)
    return known[-1] if has_moved else configured


def enter_network(state: Path, name: str) -> None:
    """Set aside the files of another network, and take back those of the network `name`. Raises OSError.

    The caller holds the lock of the state directory. If a power cut interrupts this, the next call completes it.
    """
    before = files_network(state, name)
    record = state / _RECORD
    if before != name:
        _move(state, state / _ASIDE / before)
        write_whole(record, f"{name}\n".encode())
    elif not is_present(record):
        with suppress(OSError):  # a full disk must not stop an agent that stays in its network
            write_whole(record, f"{name}\n".encode())
    _move(state / _ASIDE / name, state)
    with suppress(ConfigError):  # each change of the settings restarts the agent, so the copy follows it
        keep_copy(state / APPLIED_SETTINGS, _read_applied(state / APPLIED_SETTINGS))


def _move(source: Path, target: Path) -> None:
    if present := [name for name in FILES if is_present(source / name)]:
        target.mkdir(mode=0o700, parents=True, exist_ok=True)
        sync_to_disk(target.parent)
        for name in present:
            (source / name).replace(target / name)
        sync_to_disk(target, source)


def _named_by(documents: Sequence[tuple[str, str]]) -> str | None:
    """Return the name of the network in a machine's own files, or None if they are too damaged to tell.

    Only the two settings are validated: others may be valid only together with the applied settings.
    """
    from kairos_core.config.parse import parse_config, rewritten  # noqa: PLC0415 - the agent parses in a child process

    try:
        root = rewritten(documents, {}).root
        nodes = {key: root.at(("p2p", key)) for key in ("network_token", "network_id")}
        p2p = {key: node.text for key, node in nodes.items() if node is not None and node.value is not None}
        return network_name(parse_config([("", json.dumps({"p2p": p2p} if p2p else {}, ensure_ascii=False))]))
    except ConfigError:
        return None

"""Recognizes settings that are written where Kairos does not read them, and shows the form that works."""

from __future__ import annotations

from kairos_core.config.error_messages import dotted, nearest
from kairos_core.config.key_paths import (
    MAX_DEPTH,
    Sections,
    blocks_of,
    has_named_entries,
    is_map,
    known_keys,
    known_paths,
)
from kairos_core.config.legacy import LEGACY_BLOCKS
from kairos_core.config.warnings import ENGINE_BLOCKS
from kairos_core.yaml.tree import Path, YamlNode, nested_form, show_key

OTHER_TOOLS = frozenset(
    (
        *("boot", "bundles", "cloud-init-paths", "debug", "env", "fs", "growpart", "initramfs", "install"),
        *("k0s", "k0s-worker", "kairos", "kcrypt", "logs", "name", "network", "network_config", "options"),
        *("recovery", "reset", "rootfs", "runcmd", "ssh_authorized_keys", "stages", "strict", "system"),
        *("timezone", "upgrade", "users", "vpn", "write_files"),
    )
)
"""Cloud-config blocks that other tools read. They are never reported as misspellings of our blocks."""

_SIMILAR_TO_OURS = frozenset(("cluster", "config", "image", "kubevirt", "source", "version"))
"""Keys of cloud-init, and of upstream Kairos' providers and bundles, whose names resemble one of ours."""

_SHARED_NAMES: dict[str, Path] = {"install": ("k3s", "install"), "vpn": ("p2p", "vpn")}
"""Blocks of other tools that have the name of one of our inner blocks. Their keys tell which is meant."""

_OTHER_NAMES: dict[str, Path] = {
    "http_proxy": ("p2p", "proxy", "url"),
    "https_proxy": ("p2p", "proxy", "url"),
    "no_proxy": ("p2p", "proxy", "no_proxy"),
    "token": ("p2p", "network_token"),
}
"""What other programs call some settings, in lower case."""

_MAX_PLACES = 3
"""Places that a message offers for a key such as `args`, which several blocks have."""


def ignored_keys(root: YamlNode, sections: Sections) -> dict[str, str]:
    """Return a sentence for each top-level key that seems to be meant for Kairos, but that it does not read."""
    blocks = blocks_of(sections)
    unread = {key: node for key, node in root.children.items() if key not in blocks}
    if not unread:
        return {}
    places = Places(sections)
    warnings = {}
    for key, node in unread.items():
        if _is_of_other_tool(key, node, sections):
            continue
        if "." not in key and (meant := nearest(key, blocks)):
            warnings[key] = f"{node.mark}: the block {show_key(key)} is not read by Kairos; did you mean {meant}?"
        elif advice := places.advice((), key, node):
            warnings[key] = f"{node.mark}: {places.name(key)} has no effect here. {advice}"
    return warnings


def _is_of_other_tool(key: str, node: YamlNode, sections: Sections) -> bool:
    block, dot, rest = key.partition(".")
    if block in _SHARED_NAMES:
        keys = {rest.partition(".")[0]} if dot else set(node.children)
        keys -= {"source"}  # upstream's `install` has it too
        return not keys or not keys.issubset(known_keys(_SHARED_NAMES[block], sections))
    if block in (*LEGACY_BLOCKS, *ENGINE_BLOCKS["k0s"]):
        return not dot
    return block in OTHER_TOOLS or block in _SIMILAR_TO_OURS


class Places:
    """The places of all settings of the core and of these plugins."""

    def __init__(self, sections: Sections) -> None:
        self._sections = sections
        self._paths = tuple(known_paths(sections))
        self._blocks = [path for path in self._paths if known_keys(path, sections)]
        self._top_level = (*blocks_of(sections), *(block for blocks in ENGINE_BLOCKS.values() for block in blocks))

    def advice(self, parent: Path, key: str, node: YamlNode) -> str:
        """Return a sentence on how to write a key that is not read below `parent`, or "" if it is not misplaced."""
        meant = self._meant(parent, key, node)[:_MAX_PLACES]
        is_misspelt = any(path[:-1] == parent and nearest(key, path[-1:]) for path in meant)
        if not meant or (is_misspelt and "." not in key):
            return ""
        forms = " or ".join(map(nested_form, meant))
        if "." in key:
            return f"Write each part of the name as a key of its own: {forms}"
        return f"Write it as {forms}" if len(meant[0]) > 1 else f"Write it without indentation, as {forms}"

    def name(self, key: str) -> str:
        """Format a key, which may have dots, for a message."""
        return dotted(self._split(key))

    def _meant(self, parent: Path, key: str, node: YamlNode) -> list[Path]:
        if "." in key:
            return self._meant_by_dots(parent, self._split(key))
        other = _OTHER_NAMES.get(key.lower())
        if other is not None and other[: len(parent)] == parent:
            return [other]
        if key == "proxy":
            return [("p2p", "proxy") if node.children else _OTHER_NAMES["http_proxy"]]
        blocks = [path for path in self._blocks if nearest(key, path[-1:])]
        if fitting := [path for path in blocks if self._has_keys_of(path, node)]:
            return fitting
        if any(path[-1] == key for path in blocks):  # another tool's `volumes`, for example
            return []
        named = [path for path in self._paths if path[-1] == key.lower().replace("-", "_") and _is_near(path, parent)]
        return [path for path in named if not node.children or is_map(path, self._sections)]

    def _meant_by_dots(self, parent: Path, parts: Path) -> list[Path]:
        if parent and parts[0] in known_keys(parent, self._sections):
            return [(*parent, *parts)]
        if block := nearest(parts[0], self._top_level):
            return [(block, *parts[1:])]
        is_legacy = parts[0] in LEGACY_BLOCKS
        end = parts[1:] if is_legacy else parts
        found = [path for path in self._paths if path[-len(end) :] == end]
        return [parts] if is_legacy and not found else found

    def _has_keys_of(self, block: Path, node: YamlNode) -> bool:
        return not node.children.keys().isdisjoint(known_keys(block, self._sections))

    def _split(self, key: str) -> Path:
        """Split a key at its dots. The name of an entry, such as `docker.io`, has dots of its own and is left out."""
        parts = tuple(key.split("."))
        for length in range(1, min(len(parts), MAX_DEPTH)):
            if has_named_entries(parts[:length], self._sections):
                return parts[:length]
        return parts[:MAX_DEPTH]


def _is_near(path: Path, parent: Path) -> bool:
    """Return True if a key below `parent` would be the setting at `path` with more or with less indentation."""
    return path[: len(parent)] == parent or parent[: len(path) - 1] == path[:-1]

"""The key under which `kairos apply` sends and stores `p2p.open_ports`. No I/O.

A machine of 0.9.0 refuses an unknown key of `p2p`, but ignores a block of another name. It must take this setting
before its upgrade, so that no port is closed in between, and must still start with it if the upgrade is undone.
"""

from kairos_core.yaml.tree import YamlNode, merge, with_node, without_node

KEY = ("p2p", "open_ports")
STORED_KEY = ("p2p_open_ports",)


def stored_key(key: tuple[str, ...]) -> tuple[str, ...]:
    """Return the key under which a setting is stored."""
    return (*STORED_KEY, *key[2:]) if key[:2] == KEY else key


def usual_key(stored: tuple[str, ...]) -> tuple[str, ...]:
    """Return the key that users know for a stored one."""
    return (*KEY, *stored[1:]) if stored[:1] == STORED_KEY else stored


def with_usual_keys(root: YamlNode) -> YamlNode:
    """Return a file's tree with the stored block at its usual place."""
    block = root.at(STORED_KEY)
    if block is None:
        return root
    return merge(without_node(root, STORED_KEY), with_node(YamlNode({}, root.mark), KEY, block))

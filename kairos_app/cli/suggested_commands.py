"""Adds `--cluster NAME` to the `kairos` commands in a message. No I/O."""

import re

_NAME = re.compile(r"\w[\w.-]{0,62}", re.ASCII)

_FOR_A_NODE = "demo|engine|install|join|leave|plan|relay|self|start|uninstall"
_WITHOUT_CLUSTER = "config|each|help|init|plugins|validate"

_COMMAND = re.compile(
    rf"""
    (?P<before> ^\ * | [`(] | (?: [:,>&] | \b[Rr]un | \bor | \bwith )\ )
    kairos\ (?=[a-z])
    (?! (?:{_FOR_A_NODE}|{_WITHOUT_CLUSTER})\b )
    (?! (?: (?!kairos\ ) [^\n`] )* --(?:cluster|api)\b )  # it names its cluster already
    """,
    re.VERBOSE | re.MULTILINE,
)


def with_cluster(text: str, name: str) -> str:
    """Return the text, in which each command that acts on a cluster selects the cluster `name`."""
    return _COMMAND.sub(rf"\g<before>kairos --cluster {name} ", text) if _NAME.fullmatch(name) else text

"""What the Go programs that read our files make of an unquoted word. No I/O.

k3s, k0s, kubeadm and kubectl use go-yaml v2, and the Kairos OS uses v3, which has fewer booleans. Both differ from
PyYAML: `12:30` is text, and `1e3` is a number. Source: go-yaml/yaml, resolve.go.
"""

from __future__ import annotations

import math
import re
from contextlib import suppress

from kairos_core.yaml.tree import Scalar

_WORDS: dict[str, Scalar] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON"), True),
    **dict.fromkeys(("n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF"), False),
    **dict.fromkeys((".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF"), math.inf),
    **dict.fromkeys(("-.inf", "-.Inf", "-.INF"), -math.inf),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan),
}
_STARTS_A_NUMBER = re.compile(r"[-+0-9]|\.[0-9]+(_[0-9]+)*([eE][-+]?[0-9]+(_[0-9]+)*)?\Z")
_OCTAL = re.compile(r"[-+]?0[0-7]+")
_INTEGER = re.compile(r"[-+]?(0[xX][0-9a-fA-F]+|0[oO][0-7]+|0[bB][01]+|[0-9]+)")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")


def go_scalar(word: str) -> Scalar:
    """Return the value of an unquoted word in go-yaml v2. A date stays text, as it does there."""
    if word in _WORDS:
        return _WORDS[word]
    if not _STARTS_A_NUMBER.match(word):
        return word
    digits = word.replace("_", "")
    if _INTEGER.fullmatch(digits):
        with suppress(ValueError):  # 089 is a float
            number = int(digits, 8 if _OCTAL.fullmatch(digits) else 0)
            if -(2**63) <= number < (2**63 if digits[0] == "+" else 2**64):
                return number
    if _FLOAT.fullmatch(digits) and math.isfinite(float(digits)):
        return float(digits)
    return word

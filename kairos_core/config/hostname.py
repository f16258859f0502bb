"""Renders host name templates such as `edge-{{ trunc 4 .MachineID }}`, in a subset of Go's template language.

The fields are those of yip, which sets host names in upstream Kairos: `.MachineID`, `.ProtectedID`, `.UUID`, `.Random`.
yip regenerates the last two at each boot. Here they are stable, since a new name would create a new node.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Callable

from kairos_core.config.go_template import evaluate
from kairos_core.errors import ConfigError

RANDOM_LENGTH = 32
"""Characters of `.Random` before `trunc`, as many as a machine id has."""

MAX_HOSTNAME = 64
"""Characters in a host name: Linux's HOST_NAME_MAX, see gethostname(2). RFC 1123 alone would allow 255."""

MAX_TEMPLATE = 1000
"""Maximum length of a template. Bounds the work of rendering it."""

_ACTION = re.compile(r"\{\{-?(.*?)-?\}\}", re.DOTALL)
_LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_INVALID = re.compile(r"[^A-Za-z0-9_-]+")
_SUPPORTED = (
    "{{ .MachineID }} and .ProtectedID, .UUID, .Random, with trunc N, lower, replace, printf and other Sprig string "
    "functions (for example: edge-{{ trunc 4 .MachineID }})"
)


def render_hostname(template: str, machine_id: str, random: Callable[[int], str]) -> str:
    """Fill in a host name template. Raises ConfigError for unsupported templates and invalid names.

    `random(n)` returns n lower-case letters and digits; it is called at most once, so that `.Random` has one
    value within a name. The name changes whenever `.Random` does: keep the rendered name, not the template.
    """
    if len(template) > MAX_TEMPLATE:
        raise ConfigError(
            f"the host name template has {len(template)} characters, more than {MAX_TEMPLATE}. Shorten it."
        )
    values = {".MachineID": machine_id, ".ProtectedID": _protected(machine_id), ".UUID": _uuid(machine_id)}
    if ".Random" in template or "rand" in template:
        values[".Random"] = random(RANDOM_LENGTH)

    def fill(action: re.Match[str]) -> str:
        made = evaluate(action[1], values)
        if made is None:
            raise ConfigError(
                f"the host name template {_shown(template)} cannot be rendered: "
                f"{_shown(action[1].strip())} is not supported. Supported: {_SUPPORTED}."
            )
        return made

    name = _ACTION.sub(fill, template)
    if "{{" in name or "}}" in name:
        raise ConfigError(
            f"the host name template {_shown(template)} has unmatched {{{{ or }}}}. Add the missing braces."
        )
    return _checked(name, template)


def plain_hostname(name: str) -> str:
    """Return the first label of the system's host name, with invalid characters replaced by hyphens.

    The kernel accepts any bytes, even escapes and line breaks. Underscores are kept, since many machines have one.
    """
    return _INVALID.sub("-", name.partition(".")[0]).strip("-_")[:63].strip("-_") or "node"


def _protected(machine_id: str) -> str:
    """Return the hashed machine ID as yip computes it (denisbrodbeck/machineid, ProtectedID of "yip")."""
    return hmac.new(machine_id.encode(), b"yip", hashlib.sha256).hexdigest()


def _uuid(machine_id: str) -> str:
    """Return a UUID of this machine, in the form of version 8 (RFC 9562, section 5.8)."""
    digest = hashlib.sha256(b"hostname uuid " + machine_id.encode()).hexdigest()
    return f"{digest[:8]}-{digest[8:12]}-8{digest[13:16]}-a{digest[17:20]}-{digest[20:32]}"


def _checked(name: str, template: str) -> str:
    made = _shown(name) if name == template else f"{_shown(name)} (from {_shown(template)})"
    if not name:
        raise ConfigError(f"the host name {_shown(template)} is empty. Set a name, or remove hostname.")
    if len(name) > MAX_HOSTNAME:
        raise ConfigError(
            f"the host name {made} has {len(name)} characters, more than {MAX_HOSTNAME}. "
            "Shorten it, for example with trunc."
        )
    for label in name.split("."):
        if not _LABEL.fullmatch(label):
            raise ConfigError(
                f"the host name {made} is not valid: {label!r} must be 1 to 63 letters, digits and hyphens, "
                "and neither start nor end with a hyphen (RFC 1123). Change hostname."
            )
    return name


def _shown(text: str) -> str:
    return repr(text if len(text) <= 80 else text[:79] + "…")

"""Reads a file that holds only a network token, such as the output of `edgevpn -g` or `kairos generate-token`."""

from __future__ import annotations

from textwrap import dedent

from kairos_core.crypto.token import token_in
from kairos_core.yaml.repair import fenced, repair


def token_in_file(text: str) -> str | None:
    """Return the token in a token file, or None if the text is something else, such as a cloud-config.

    Code fences, tabs and no-break spaces that copying added are repaired.
    """
    return token_in(dedent(repair((fenced(text) or text).expandtabs()).text))

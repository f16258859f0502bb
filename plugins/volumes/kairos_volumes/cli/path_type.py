"""The type of a parameter that names a directory or a place in a bucket."""

from __future__ import annotations

from typing import Any

import click


class PathParamType(click.Path):
    """Checks a path as click does, and leaves the URL of a bucket as text. click derives the name `Path` from this."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if is_bucket(value) else super().convert(value, param, ctx)


def is_bucket(place: object) -> bool:
    """Return True for `s3://BUCKET`, and for restic's `s3:ENDPOINT/BUCKET`."""
    return str(place).lower().startswith("s3:")

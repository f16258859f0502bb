"""Validation of a service's `env` and `args`, whose values never appear in errors or reprs."""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import ValidationError

from kairos_core import ServiceSettings


class Example(ServiceSettings):
    """The block of an engine."""

    size: int = 1


def test_yaml_numbers_and_booleans_in_env_become_strings() -> None:
    settings = Example.checked({"env": {"A": 1, "B": True, "C": 1.5, "D": "text"}})
    assert {name: secret.get_secret_value() for name, secret in settings.env.items()} == {
        "A": "1",
        "B": "true",
        "C": "1.5",
        "D": "text",
    }


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"env": {"A-B": "hidden"}}, "'A-B' is not a valid variable name"),
        ({"env": {"A\n": "hidden"}}, "not a valid variable name"),
        ({"env": {"A": "hidden\0"}}, "the value of A contains a NUL byte"),
        ({"env": {"A": ["hidden"]}}, "env"),
        ({"args": ["--token='hidden"]}, "cannot be split into command-line arguments: no closing quotation"),
        ({"arguments": ["hidden"]}, "arguments"),
    ],
)
def test_invalid_service_settings_are_rejected_without_showing_their_values(given: dict[str, Any], why: str) -> None:
    with pytest.raises(ValidationError, match=why) as caught:
        Example.checked(given)
    assert "hidden" not in str(caught.value)


def test_the_settings_repr_hides_environment_variables_and_arguments() -> None:
    settings = Example.checked({"env": {"C": "hidden"}, "args": ["--token=hidden"]})
    assert "hidden" not in repr(settings)


def test_a_disabled_config_block_is_treated_as_empty() -> None:
    given = {"args": ["--debug"], "env": {"A": "b"}, "replace_args": True}
    assert Example.checked({**given, "enabled": False}).in_force == ServiceSettings()
    for enabled in (None, True):
        settings = Example.checked({**given, "enabled": enabled})
        assert settings.in_force is settings

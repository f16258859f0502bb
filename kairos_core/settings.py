"""The base class for settings: frozen dataclasses with validation rules. No I/O, and cheap to import.

    class ExampleSettings(Settings):
        port: int = setting(7373, ge=1, le=65535, description="The port to listen on.")
        names: Annotated[tuple[str, ...], After(sorted_names)] = setting((), description="The allowed hosts.")

Pydantic validates the values when a configuration is read; the result is plain data. So an agent, which reads its
configuration in a child process, never loads pydantic (docs/decisions/code.md).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any, ClassVar, Self, cast, dataclass_transform

_REQUIRED: Any = dataclasses.MISSING


def setting(default: Any = _REQUIRED, *, default_factory: Any = _REQUIRED, repr: bool = True, **rules: Any) -> Any:
    """Declare a setting with its default and its validation rules. A setting without a default is required.

    `repr=False` hides a possibly secret value everywhere, including errors. `rules` are arguments of pydantic's
    `Field`: `description`, `examples`, `alias`, `ge`, `le`, `min_length`, `max_length`, `pattern`.
    """
    return dataclasses.field(default=default, default_factory=default_factory, repr=repr, metadata=rules)


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(setting,))
class Settings:
    """A section of the configuration: a frozen dataclass whose annotations are its validation rules.

    Unknown keys are rejected. Put checks across several keys in `__post_init__`, and raise ValueError there. Calling
    the constructor runs only those checks; the other rules apply when a configuration is read.
    """

    __pydantic_config__: ClassVar[dict[str, Any]] = {
        "extra": "forbid",
        "hide_input_in_errors": True,
        "populate_by_name": True,
    }

    STRAYS: ClassVar[Mapping[str, frozenset[str]]] = {}
    """Maps a key of this section to those of its subkeys (in lower case) that users often put next to it by mistake.

    They are moved below that key, with a warning.
    """

    IS_NAMED_ENTRY: ClassVar[bool] = False
    """Set this for the values of a mapping whose keys the user chooses, such as `Mapping[str, Mirror]`.

    A name alone is then an entry with the default settings, and an unknown key in an entry is an error, not ignored.
    """

    def __init_subclass__(cls) -> None:
        dataclasses.dataclass(frozen=True, kw_only=True)(cls)

    def find_mistakes(self) -> Iterable[tuple[tuple[str | int, ...], str]]:
        """Return the valid values that cannot take effect. Each is an error, but stops no agent that has joined.

        An item has the keys that lead to the value, and the words that follow the setting's name in the message, such
        as "has no effect without port. Set port too". Only the class of a whole section is asked.
        """
        return ()

    @classmethod
    def checked(cls, values: Mapping[str, Any]) -> Self:
        """Validate values by the rules for configuration files; return the settings. Raises pydantic's error."""
        from pydantic import TypeAdapter  # noqa: PLC0415 - slow to import
        from pydantic_core import SchemaValidator  # noqa: PLC0415

        # For a dataclass, pydantic reads this option only from the outermost schema.
        checker = SchemaValidator(TypeAdapter(cls).core_schema, {"hide_input_in_errors": True})
        return cast("Self", checker.validate_python(values))

    @classmethod
    def required(cls) -> list[str]:
        """Return the keys of this section that are required because they have no default."""
        return [
            each.name
            for each in settings_fields(cls)
            if each.default is dataclasses.MISSING and each.default_factory is dataclasses.MISSING
        ]


def settings_fields(model: type[Settings]) -> tuple[dataclasses.Field[Any], ...]:
    """Return the fields of a settings class, which type checkers do not recognise as a dataclass."""
    return dataclasses.fields(cast("Any", model))


@lru_cache
def joined(models: tuple[type[Settings], ...]) -> type[Settings]:
    """Combine settings classes that read different keys of one configuration section into one subclass."""

    def check(settings: Any) -> None:
        for model in models:
            if hasattr(model, "__post_init__"):
                model.__post_init__(settings)

    def find_mistakes(settings: Any) -> list[tuple[tuple[str | int, ...], str]]:
        return [mistake for model in models for mistake in model.find_mistakes(settings)]

    def reduce(settings: Any) -> tuple[Any, ...]:  # for pickle, which finds classes by their names
        return _rejoin, (models, {each.name: getattr(settings, each.name) for each in settings_fields(type(settings))})

    if len(models) == 1:
        return models[0]
    name = "And".join(model.__name__ for model in models)
    return type(name, models, {"__post_init__": check, "find_mistakes": find_mistakes, "__reduce__": reduce})


def _rejoin(models: tuple[type[Settings], ...], values: Mapping[str, Any]) -> Settings:
    return joined(models)(**values)  # type: ignore[arg-type]  # mypy takes the hash of an instance for that of its class


@dataclasses.dataclass(frozen=True, slots=True)
class After:
    """A type annotation with a validator that runs after the type check, and returns the value or raises ValueError."""

    check: Callable[[Any], Any]

    def __get_pydantic_core_schema__(self, source: Any, handler: Callable[[Any], Any]) -> Any:
        from pydantic_core import core_schema  # noqa: PLC0415 - only called by pydantic

        return core_schema.no_info_after_validator_function(self.check, handler(source))


@dataclasses.dataclass(frozen=True, slots=True)
class Before:
    """An annotation with a function that converts the raw value before the type check."""

    convert: Callable[[Any], Any]

    def __get_pydantic_core_schema__(self, source: Any, handler: Callable[[Any], Any]) -> Any:
        from pydantic_core import core_schema  # noqa: PLC0415 - only called by pydantic

        return core_schema.no_info_before_validator_function(self.convert, handler(source))


@dataclasses.dataclass(frozen=True, slots=True)
class Shown:
    """An annotation that sets the value's JSON schema for editors."""

    schema: dict[str, Any]

    def __get_pydantic_json_schema__(self, _source: Any, _handler: object) -> dict[str, Any]:
        return dict(self.schema)


class SecretStr:
    """A string that is masked in reprs, logs and errors. It has the interface of pydantic's `SecretStr`."""

    __slots__ = ("_secret",)

    def __init__(self, secret: str) -> None:
        self._secret = secret

    def get_secret_value(self) -> str:
        return self._secret

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SecretStr) and self._secret == other._secret

    def __hash__(self) -> int:
        return hash(self._secret)

    def __len__(self) -> int:
        return len(self._secret)

    def __str__(self) -> str:
        return "**********" if self._secret else ""

    def __repr__(self) -> str:
        return f"SecretStr('{self}')"

    @classmethod
    def __get_pydantic_core_schema__(cls, _source: Any, _handler: object) -> Any:
        from pydantic_core import core_schema  # noqa: PLC0415 - only called by pydantic

        def wrap(value: Any, check: Callable[[Any], str]) -> SecretStr:
            return value if isinstance(value, cls) else cls(check(value))

        return core_schema.no_info_wrap_validator_function(
            wrap, core_schema.str_schema(), serialization=core_schema.to_string_ser_schema()
        )

    @classmethod
    def __get_pydantic_json_schema__(cls, _source: Any, _handler: object) -> dict[str, Any]:
        return {"type": "string", "format": "password", "writeOnly": True}

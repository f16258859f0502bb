"""Evaluates one Go template action, such as `{{ trunc 4 .MachineID | lower }}`, for host name templates.

Functions have the names and the meaning of Sprig's (masterminds.github.io/sprig), with results of bounded length.
"""

from __future__ import annotations

import re
from base64 import b32encode, b64encode
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha1, sha256, sha512
from string import ascii_lowercase, digits
from zlib import adler32

type Value = "str | int | list[str]"

MAX_RESULT = 1000
"""Maximum length of a function's result. Bounds nested `repeat` calls."""

MAX_NESTING = 8
"""Maximum nesting of parentheses."""

_WORD = re.compile(r'"(?:[^"\\]|\\.)*+"|`[^`]*+`|[()|]|[^\s()|"`]++|["`]')
_NUMBER = re.compile(r"-?[0-9]{1,3}")
_VERB = re.compile(r"%(?:0?([0-9]{1,2}))?(?:\.([0-9]{1,3}))?([sdvxq%])")


def evaluate(action: str, values: Mapping[str, str]) -> str | None:
    """Evaluate one `{{ … }}` action; return None if it is unsupported. `values` holds fields such as `.MachineID`."""
    words = _WORD.findall(action)
    try:
        found, rest = _pipeline(words, values, MAX_NESTING)
    except ValueError, TypeError, IndexError:
        return None
    if rest or isinstance(found, list):
        return None
    return str(found)


def _pipeline(words: Sequence[str], values: Mapping[str, str], depth: int) -> tuple[Value, Sequence[str]]:
    """Evaluate a template pipeline up to its end or a closing parenthesis. Return its value and the remaining words."""
    if depth == 0:
        raise ValueError("nested too deeply")
    piped: list[Value] = []
    while True:
        operands: list[Value] = []
        name = words[0]
        words = words[1:]
        if name in FUNCTIONS or name in _RANDOM:
            operands, words = _operands(words, values, depth)
            result = _call(name, [*operands, *piped], values)
        else:
            operands, words = _operands([name, *words], values, depth)
            [result] = [*operands, *piped]
        if not words or words[0] != "|":
            return result, words
        piped = [result]
        words = words[1:]


def _operands(words: Sequence[str], values: Mapping[str, str], depth: int) -> tuple[list[Value], Sequence[str]]:
    found: list[Value] = []
    while words and words[0] not in ("|", ")"):
        if words[0] == "(":
            value, words = _pipeline(words[1:], values, depth - 1)
            if words[0] != ")":
                raise ValueError("a bracket in the template is not closed")
        else:
            value = _operand(words[0], values)
        found.append(value)
        words = words[1:]
    return found, words


def _operand(word: str, values: Mapping[str, str]) -> Value:
    if len(word) > 1 and word[0] == word[-1] and word[0] in '"`':
        return re.sub(r"\\(.)", r"\1", word[1:-1]) if word[0] == '"' else word[1:-1]
    if _NUMBER.fullmatch(word):
        return int(word)
    if word not in values:
        raise ValueError("no such field")
    return values[word]


def _call(name: str, operands: list[Value], values: Mapping[str, str]) -> Value:
    if name in _RANDOM:
        [length] = operands
        return _random_text(name, _integer(length), values[".Random"])
    result = FUNCTIONS[name](*operands)
    if len(str(result)) > MAX_RESULT:
        raise ValueError("too long")
    return result


def _random_text(name: str, length: int, seed: str) -> str:
    """Return letters and digits derived from `.Random`, so that a template always gives the same host name."""
    digest = sha512(f"{name} {seed}".encode()).digest()
    return "".join(_RANDOM[name][byte % len(_RANDOM[name])] for byte in digest[:length])


def _text(value: Value) -> str:
    if isinstance(value, list):
        raise TypeError("a template function expected text, but got a list")
    return str(value)


def _integer(value: Value) -> int:
    if not isinstance(value, int):
        raise TypeError("expected a number")
    return value


def _trunc(count: Value, value: Value) -> str:
    text = _text(value)
    length = _integer(count)
    return text[:length] if length >= 0 else text[length:]


def _substr(start: Value, end: Value, value: Value) -> str:
    text = _text(value)
    first = _integer(start)
    last = _integer(end)
    return text[max(first, 0) : last if 0 <= last <= len(text) else None]


def _kebab(value: Value) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])|[\s_]+", "-", _text(value)).lower()


def _printf(pattern: Value, *operands: Value) -> str:
    rest = list(operands)

    def fill(verb: re.Match[str]) -> str:
        if verb[3] == "%":
            return "%"
        text = _text(rest.pop(0))
        text = text[: int(verb[2])] if verb[2] else text
        return text.rjust(int(verb[1] or 0), "0" if verb[3] == "d" else " ")

    made = _VERB.sub(fill, _text(pattern))
    if rest:
        raise ValueError("printf got more values than its format has placeholders")
    return made


def _repeat(count: Value, value: Value) -> str:
    text = _text(value)
    times = _integer(count)
    if len(text) * times > MAX_RESULT:
        raise ValueError("too long")
    return text * times


def _item(position: int) -> Callable[[Value], str]:
    def pick(value: Value) -> str:
        if not isinstance(value, list):
            raise TypeError("expected a list")
        return value[position]

    return pick


def _joined(separator: Value, value: Value) -> str:
    return _text(separator).join(value if isinstance(value, list) else [_text(value)])


FUNCTIONS: Mapping[str, Callable[..., Value]] = {
    "upper": lambda value: _text(value).upper(),
    "lower": lambda value: _text(value).lower(),
    "title": lambda value: _text(value).title(),
    "trim": lambda value: _text(value).strip(),
    "nospace": lambda value: "".join(_text(value).split()),
    "trunc": _trunc,
    "substr": _substr,
    "trimAll": lambda affix, value: _text(value).strip(_text(affix)),
    "trimPrefix": lambda affix, value: _text(value).removeprefix(_text(affix)),
    "trimSuffix": lambda affix, value: _text(value).removesuffix(_text(affix)),
    "replace": lambda old, new, value: _text(value).replace(_text(old), _text(new)),
    "repeat": _repeat,
    "kebabcase": _kebab,
    "default": lambda fallback, value="": value or fallback,
    "toString": _text,
    "print": lambda *values: "".join(map(_text, values)),
    "printf": _printf,
    "join": _joined,
    "splitList": lambda separator, value: _text(value).split(_text(separator)),
    "first": _item(0),
    "last": _item(-1),
    "sha1sum": lambda value: sha1(_text(value).encode(), usedforsecurity=False).hexdigest(),
    "sha256sum": lambda value: sha256(_text(value).encode()).hexdigest(),
    "adler32sum": lambda value: str(adler32(_text(value).encode())),
    "b32enc": lambda value: b32encode(_text(value).encode()).decode(),
    "b64enc": lambda value: b64encode(_text(value).encode()).decode(),
}

_RANDOM = {"randAlphaNum": ascii_lowercase + digits, "randAlpha": ascii_lowercase, "randNumeric": digits}
"""Lower case only, as Kubernetes requires for node names."""

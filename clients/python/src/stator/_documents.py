"""Typed values as JSON, and collections that arrive in pages."""

import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from decimal import Decimal
from itertools import pairwise
from typing import Any, Literal, TypeAlias

from . import _json
from ._stream import Line

Field: TypeAlias = "str | int | float | bool | list[str] | dict[str, Field]"
NewField: TypeAlias = "Field | tuple[str, ...] | AbstractSet[str] | Mapping[str, NewField]"
Kind: TypeAlias = Literal["set", "map", "sorted set"]

MEDIA_TYPE = "application/vnd.stator+json"
ESCAPE = "base64:"
MAX_DECIMALS = 18
RESERVED = ("$min", "$max", "$distinct", "$sketch", "$scores")
BRACKETS: dict[Kind, tuple[bytes, bytes]] = {
    "set": (b"[", b"]"),
    "sorted set": (b'{"$scores":{', b"}}"),
    "map": (b"{", b"}"),
}


def escape(text: str) -> str:
    if not isinstance(text, str):
        raise TypeError(f"{text!r} can't be a member or the name of a field: convert it to a string")
    is_plain = not text.startswith(ESCAPE) and text not in RESERVED and text.encode(errors="replace").decode() == text
    if is_plain:
        return text
    raw = _bytes_of(text)
    if raw.decode(errors="surrogateescape") != text:
        raise ValueError(f"{text!r} would be read back as other characters: remove its surrogates")
    return ESCAPE + b64encode(raw).decode()


def unescape(text: str) -> str:
    return b64decode(text[len(ESCAPE) :]).decode(errors="surrogateescape") if text.startswith(ESCAPE) else text


def convert(value: Any, text: Callable[[str], str]) -> Any:
    if isinstance(value, dict):
        return {text(name): convert(field, text) for name, field in value.items()}
    if isinstance(value, list):
        return [convert(member, text) for member in value]
    return text(value) if isinstance(value, str) else value


def encode_number(number: float) -> float:
    """Refuses a number that a counter would cut."""
    if isinstance(number, bool) or not isinstance(number, int | float):
        raise TypeError(f"{number!r} is not a number")
    if isinstance(number, int):
        return number
    if not math.isfinite(number):
        raise ValueError(f"{number} is not a finite number: store it as text")
    if number.is_integer() and not isinstance(number, _json.Precise):
        return int(number)  # The shortest text of a float beyond 2^53 is another whole number.
    text = number.text if isinstance(number, _json.Precise) else repr(float(number))
    _, digits, exponent = Decimal(text).as_tuple()
    excess = -int(exponent) - MAX_DECIMALS
    if excess > 0 and any(digits[-excess:]):
        raise ValueError(
            f"{text} has more than {MAX_DECIMALS} decimals, which would be cut: round it, or store it as text"
        )
    return number


def encode_field(value: object) -> object:
    """Refuses a value that a map has no type for, or would change."""
    if isinstance(value, str):
        return escape(value)
    if isinstance(value, int | float):
        return value if isinstance(value, int) else encode_number(value)
    if not isinstance(value, Mapping | AbstractSet | list | tuple):
        raise TypeError(f"a field can't hold {value!r}: convert it to a string, a number, a set or a dict")
    if isinstance(value, Mapping):
        return {escape(name): encode_field(field) for name, field in value.items()}
    members = [escape(member) for member in value]
    if isinstance(value, list | tuple) and not all(a < b for a, b in pairwise(map(_bytes_of, value))):
        advice = "pass a set, or store it as JSON text"
        raise ValueError(f"a list in a map is a set, so it would lose its order or its duplicates: {advice}")
    return members


def _bytes_of(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def kind_of(document: bytes) -> Kind | None:
    return next((kind for kind, (start, _) in BRACKETS.items() if document.startswith(start)), None)


def members_of(document: bytes) -> Any:
    """The names in a set, the fields of a map, or the scores of a sorted set by name."""
    value = _json.loads(document)
    if kind_of(document) == "sorted set":
        # Infinite scores are text.
        return {unescape(name): float(score) for name, score in value["$scores"].items()}
    return set(map(unescape, value)) if isinstance(value, list) else convert(value, unescape)


class Assembly:
    """Completes a line that is `paged`. It joins the pages as text, so that no number is rounded."""

    def __init__(self, line: Line) -> None:
        self.line = line
        self._start, self._end = BRACKETS[line["paged"]]
        self._parts: list[bytes] = []

    @property
    def is_empty(self) -> bool:
        return not self._parts

    def add(self, page: bytes) -> None:
        if part := page[len(self._start) : -len(self._end)]:
            self._parts.append(part)

    def values(self) -> list[Line]:
        """Those of the line, with the members so far."""
        whole = self._start + b",".join(self._parts) + self._end
        if self.line["paged"] == "set":
            # In the order of a set that is read at once.
            names = sorted(json.loads(whole), key=lambda name: _bytes_of(unescape(name)))
            whole = json.dumps(names, ensure_ascii=False, separators=(",", ":")).encode()
        filled = {"value": b64encode(whole)}
        return [value | filled if value["value"] is None else value for value in self.line["values"]]

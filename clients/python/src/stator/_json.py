"""JSON that keeps a value exactly or refuses it."""

import json
from decimal import Decimal
from typing import Any, Self

_encode_scalar = json.JSONEncoder(allow_nan=False).encode


class Precise(float):
    """A stored number that no float equals. It is written back with all its digits, unless it is changed."""

    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number

    def __reduce__(self) -> tuple[type[Self], tuple[str]]:
        return type(self), (self.text,)


def _parse_float(text: str) -> float:
    number = float(text)
    return number if repr(number) == text or Decimal(repr(number)) == Decimal(text) else Precise(text)


_decoder = json.JSONDecoder(parse_float=_parse_float)


def loads(document: bytes) -> Any:
    return _decoder.decode(document.decode(json.detect_encoding(document), "surrogatepass"))


def dumps(value: object) -> bytes:
    try:
        return _encode(value).encode()
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None


def _encode(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join([f"{_encode_name(name)}: {_encode(field)}" for name, field in value.items()]) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join([_encode(item) for item in value]) + "]"
    return value.text if isinstance(value, Precise) else _encode_scalar(value)


def _encode_name(name: object) -> str:
    if not isinstance(name, str):
        raise TypeError(f"the key {name!r} would be read back as a string: convert it with str()")
    return _encode_scalar(name)

"""JSON that keeps a value exactly or refuses it."""

import json
import secrets
from collections import Counter
from decimal import Decimal
from typing import Any, Self

_SCALARS = frozenset({str, int, float, bool, type(None)})
_encode = json.JSONEncoder(allow_nan=False).encode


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
    """Like `json.dumps`, but keeps the digits of a `Precise`, and refuses NaN and keys that collide."""
    try:
        return (_encode_precisely(value) if _inspect(value) else _encode(value)).encode()
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None


def _inspect(value: object) -> bool:
    """Checks the keys of all dicts, and returns whether the value holds a `Precise`."""
    has_precise = False
    visited: set[int] = set()
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, (dict, list, tuple)) and id(item) not in visited:
            visited.add(id(item))
            if isinstance(item, dict):
                _check_keys(item)
                item = item.values()
            pending += [child for child in item if type(child) not in _SCALARS]
        elif isinstance(item, Precise):
            has_precise = True
    return has_precise


def _check_keys(fields: dict[object, object]) -> None:
    if {*map(type, fields)} <= {str}:
        return
    names = [name for name, _ in json.loads(_encode(dict.fromkeys(fields)), object_pairs_hook=list)]
    if len(set(names)) < len(names):
        [(name, _)] = Counter(names).most_common(1)
        raise TypeError(f"two keys of a dict would both be stored as {name!r}: rename or remove one")


def _encode_precisely(value: object) -> str:
    # `json` has no hook for floats, so their digits pass through it as marked strings.
    mark = secrets.token_hex(16)

    def marked(item: object) -> object:
        if isinstance(item, dict):
            return dict(zip(item, map(marked, item.values()), strict=True))
        if isinstance(item, list | tuple):
            return list(map(marked, item))
        return f"{mark}{item.text}{mark}" if isinstance(item, Precise) else item

    return _encode(marked(value)).replace(f'"{mark}', "").replace(f'{mark}"', "")

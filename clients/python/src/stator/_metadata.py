"""The content type and metadata of stored values, which an update keeps."""

import json
from dataclasses import dataclass

from ._documents import MEDIA_TYPE
from ._route import Response
from ._values import BYTES, JSON, TEXT
from .errors import RefusedError

PREFIX = "stator-meta-"


@dataclass(frozen=True)
class Metadata:
    """Of one value. As in all headers, each character stands for a byte."""

    content_type: str
    entries: dict[str, str]


def _header(text: str) -> str:
    return text.strip(" \t").encode().decode("latin-1")


def read(response: Response) -> list[Metadata]:
    """That of each value that a get has found, oldest first."""
    if response.status == 404:
        return []
    if response.status != 300:
        headers = response.headers
        entries = {name.removeprefix(PREFIX): headers[name] for name in headers if name.startswith(PREFIX)}
        return [Metadata(headers.get("content-type", ""), entries)]
    live = [sibling for sibling in json.loads(response.body)["siblings"] if not sibling.get("deleted")]
    return [
        Metadata(
            _header(sibling.get("content_type") or ""),
            {name: _header(text) for name, text in sibling.get("meta", {}).items()},
        )
        for sibling in sorted(live, key=lambda sibling: sibling["written_at"])
    ]


def refuse_collection(key: str, stored: list[Metadata]) -> None:
    """Raises if a read has found a map, set or sorted set, alone or among siblings."""
    for value in stored:
        if value.content_type == MEDIA_TYPE and (kind := value.entries.get("type")) in ("map", "set", "sorted set"):
            advice = "use the operations of that type, or replace it with put"
            message = f"an update would turn the {kind} {key!r} into a plain value: {advice}"
            raise RefusedError(message, code="wrong-type")


def inherited(key: str, stored: list[Metadata], codec_type: str) -> dict[str, str]:
    """The headers of a put that replaces these values. Where siblings differ, the newest counts."""
    headers = {}
    # The metadata of a typed value only names its type.
    for value in (value for value in stored if value.content_type != MEDIA_TYPE):
        headers["content-type"] = value.content_type if _still_applies(value.content_type, codec_type) else codec_type
        headers |= {PREFIX + name: text for name, text in value.entries.items()}
    # Siblings arrive as JSON, which replaces the bytes that aren't UTF-8.
    if len(stored) > 1 and any(_header("\ufffd") in text for text in headers.values()):
        raise RefusedError(
            f"an update would change metadata of {key!r} that isn't UTF-8: replace its siblings with put"
        )
    return headers


def _still_applies(stored_type: str, codec_type: str) -> bool:
    """The built-in codecs write the format that they have read, but text always as UTF-8."""
    is_utf8 = "charset=" not in stored_type.lower() or "utf-8" in stored_type.lower()
    return codec_type == BYTES.content_type or (codec_type in (JSON.content_type, TEXT.content_type) and is_utf8)

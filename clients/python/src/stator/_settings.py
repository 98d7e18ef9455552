"""Endpoints and credentials, from arguments or from the command line's variables."""

import os
from base64 import b64encode
from collections.abc import Iterable, Sequence
from typing import Literal, TypedDict
from urllib.parse import urlsplit

from . import _credential_file
from ._duration import Duration

DEFAULT_ENDPOINT = "127.0.0.1:7411"


class Options(TypedDict, total=False):
    """Keyword arguments of a client."""

    token: str
    user: str
    password: str
    cacert: str
    cert: str
    cert_key: str
    timeout: Duration
    discover: bool
    region_confirms: int | Literal["quorum", "all"]


def check_names(given: Iterable[str], known: type) -> None:
    if unknown := set(given) - known.__annotations__.keys():
        raise TypeError(f"unknown options: {', '.join(sorted(unknown))}")


def tls_files(options: Options) -> tuple[str, str]:
    """The paths of the CA's and the client's certificate, each of which may be empty."""
    cacert = options.get("cacert") or os.environ.get("STATOR_CACERT", "")
    return cacert, options.get("cert") or os.environ.get("STATOR_CERT", "")


def endpoints(given: str | Sequence[str] | None, options: Options) -> list[str]:
    if given is None:
        given = os.environ.get("STATOR_ENDPOINT") or DEFAULT_ENDPOINT
    scheme = "https" if any(tls_files(options)) else "http"
    urls = [_endpoint(text.strip(), scheme) for text in (given.split(",") if isinstance(given, str) else given)]
    if len({urlsplit(url).scheme for url in urls}) != 1:
        raise ValueError("give at least one endpoint, and use either http or https for all of them")
    return urls


def _endpoint(text: str, default_scheme: str) -> str:
    url = urlsplit(text if "://" in text else f"{default_scheme}://{text}")
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0 or url.path.strip("/") or url.username:
        raise ValueError(f"an endpoint must look like http://{DEFAULT_ENDPOINT}, without a path or credentials")
    return f"{url.scheme}://{url.netloc}"


def headers(options: Options) -> dict[str, str]:
    token, user = options.get("token"), options.get("user")
    if not token and not user:
        user = os.environ.get("STATOR_USER")
    if user:
        password = options.get("password") or _secret("STATOR_PASSWORD")
        return {"authorization": "Basic " + b64encode(f"{user}:{password}".encode()).decode()}
    token = (token or _secret("STATOR_TOKEN")).strip()
    # httpx would quote it in its error.
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the token must be one line of ASCII, as printed by `stator user add --token`")
    return {"authorization": f"Bearer {token}"} if token else {}


def _secret(variable: str) -> str:
    text, file = os.environ.get(variable, ""), os.environ.get(f"{variable}_FILE")
    return _credential_file.first_line(file) if file and not text else text

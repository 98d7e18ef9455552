"""Endpoints, credentials and certificates, from arguments or from the command line's variables."""

import os
import ssl
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal, TypedDict
from urllib.parse import urlsplit

from . import _credential_file
from ._duration import Duration

DEFAULT_ENDPOINT = "http://127.0.0.1:7411"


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


def endpoints(given: str | Sequence[str] | None) -> list[str]:
    if given is None:
        given = os.environ.get("STATOR_ENDPOINT") or DEFAULT_ENDPOINT
    urls = [_endpoint(text.strip()) for text in (given.split(",") if isinstance(given, str) else given)]
    if len({urlsplit(url).scheme for url in urls}) != 1:
        raise ValueError("give at least one endpoint, and use either http or https for all of them")
    return urls


def _endpoint(text: str) -> str:
    url = urlsplit(text if "://" in text else f"http://{text}")
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0 or url.path.strip("/") or url.username:
        raise ValueError(f"an endpoint must look like {DEFAULT_ENDPOINT}, without a path or credentials")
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


def tls(options: Options, scheme: str) -> ssl.SSLContext:
    if scheme != "https":
        # Never used; loading the system's CAs is slow.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    cacert = options.get("cacert") or os.environ.get("STATOR_CACERT")
    try:
        # Empty data would select the system's CAs.
        context = ssl.create_default_context(cadata=_credential_file.pem(cacert).decode() + "\n" if cacert else None)
    except ssl.SSLError as error:
        raise ValueError(f"{cacert} must hold the CA's certificate as PEM") from error
    if cert := options.get("cert") or os.environ.get("STATOR_CERT"):
        key = options.get("cert_key") or os.environ.get("STATOR_CERT_KEY") or cert
        try:
            with _plain_pem(cert) as cert_file, _plain_pem(key) as key_file:
                context.load_cert_chain(cert_file, key_file, password="")
        except ssl.SSLError as error:
            raise ValueError(f"{cert} and {key} must hold a certificate and its unencrypted key as PEM") from error
    return context


@contextmanager
def _plain_pem(path: str) -> Iterator[str]:
    """The path, or that of a private copy if the file needs decoding: `ssl` loads keys only from files."""
    pem = _credential_file.pem(path)
    if pem == _credential_file.read(path):
        yield path
        return
    with TemporaryDirectory() as directory:
        copy = Path(directory, "copy.pem")
        copy.write_bytes(pem)
        yield str(copy)

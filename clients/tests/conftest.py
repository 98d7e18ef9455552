import subprocess
import uuid
from types import SimpleNamespace

import pytest

import adapters
from go_adapter import Go
from nodes import BINARY, LineProxy, LossyProxy, cluster
from typescript_adapter import TypeScript


def pytest_collection_modifyitems(items):
    # The slowest tests start first.
    items.sort(key=lambda item: ("nodes" not in item.fixturenames, item.path.name != "test_manual.py"))


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item):
    # Tests that share an expensive cluster run in the same worker, so that it is started once.
    for fixture in {"nodes", "secure"} & set(item.fixturenames):
        item.add_marker(pytest.mark.xdist_group(fixture))


@pytest.fixture(scope="session")
def languages():
    started = {"sync": adapters.Sync(), "async": adapters.Async(), "typescript": TypeScript(), "go": Go()}
    yield started
    for adapter in started.values():
        adapter.close()


@pytest.fixture(params=["sync", "async", "typescript", "go"])
def language(request, languages):
    yield languages[request.param]
    languages[request.param].set_clock(None)


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    """A cluster of one, in which no stall can look like a failed peer."""
    with cluster(tmp_path_factory.mktemp("node"), 1) as (started,):
        yield started


@pytest.fixture(scope="session")
def nodes(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("cluster"), 3) as started:
        yield started


@pytest.fixture(scope="session")
def secure(tmp_path_factory):
    """A node that requires TLS, a client certificate and a user, with the options of a client that has them."""
    directory = tmp_path_factory.mktemp("secure")
    for host in ("127.0.0.1", "shop"):
        subprocess.run([BINARY, "cert", host, "--dir", directory], check=True, capture_output=True)
    ca, cert, key = (str(directory / file) for file in ("ca.pem", "shop.pem", "shop-key.pem"))
    flags = ["--tls", "required", "--tls-client-ca", ca]
    flags += ["--tls-cert", directory / "127.0.0.1.pem", "--tls-key", directory / "127.0.0.1-key.pem"]
    env = {"STATOR_CACERT": ca, "STATOR_CERT": cert, "STATOR_CERT_KEY": key}
    password, file = " gr\u00fcn: open sesame ", directory / "password"
    file.write_text(password, encoding="utf-8")
    with cluster(directory, 1, *flags, scheme="https", env=dict(env)) as (node,):
        node.env["STATOR_TOKEN"] = node.cli("user", "add", "admin", "--token", "--grant", "all:*", "--grant", "cluster")
        node.cli("user", "add", "ann", "--password-file", file, "--grant", "read,write:carts", "--grant", "read:anns")
        grants = ["--grant", "read,write:carts", "--grant", "write:inbox", "--grant", "read:strong.jobs"]
        token = node.cli("user", "add", "shop", "--token", *grants)
        tls = {"endpoints": node.url, "cacert": ca, "cert": cert, "cert_key": key}
        yield SimpleNamespace(
            node=node, tls=tls, env=env | {"STATOR_ENDPOINT": node.url}, token=token, password=password
        )


@pytest.fixture
def db(language, node):
    return language.connect(node.url)


@pytest.fixture
def name():
    """The name of a new bucket."""
    return uuid.uuid4().hex


@pytest.fixture
def proxy(node):
    proxy = LossyProxy(node)
    yield proxy
    proxy.close()


@pytest.fixture
def proxied(language, proxy):
    """A client that knows only the proxy."""
    return language.connect(proxy.url, discover=False)


@pytest.fixture
def line_proxy(node):
    with LineProxy(node) as proxy:
        yield proxy
        proxy.shutdown()

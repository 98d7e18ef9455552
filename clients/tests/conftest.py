import subprocess
import uuid

import pytest

import adapters
from nodes import BINARY, LossyProxy, cluster


@pytest.fixture(scope="session", params=[adapters.Sync, adapters.Async, adapters.TypeScript])
def language(request):
    adapter = request.param()
    yield adapter
    adapter.close()


@pytest.fixture(scope="session")
def nodes(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("cluster"), 3) as started:
        yield started


@pytest.fixture(scope="session")
def secure(tmp_path_factory):
    """A node that requires TLS and has users, with the options to sign in."""
    directory = tmp_path_factory.mktemp("secure")
    tls = directory / "tls"
    subprocess.run([BINARY, "cert", "127.0.0.1", "--dir", tls], check=True, capture_output=True)
    flags = ["--tls", "required", "--tls-cert", tls / "127.0.0.1.pem", "--tls-key", tls / "127.0.0.1-key.pem"]
    cacert = str(tls / "ca.pem")
    with cluster(directory, 1, *flags, scheme="https", env={"STATOR_CACERT": cacert}) as (node,):
        node.env["STATOR_TOKEN"] = node.cli("user", "add", "admin", "--token", "--grant", "all:*", "--grant", "cluster")
        token = node.cli("user", "add", "shop", "--token", "--grant", "read,write:carts")
        node.cli("user", "set", "shop", "--requests-per-second", "5")
        yield node.url, cacert, token


@pytest.fixture
def db(language, nodes):
    return language.connect(nodes[0].url, timeout=60)


@pytest.fixture
def name():
    """The name of a new bucket."""
    return uuid.uuid4().hex


@pytest.fixture
def proxy(nodes):
    proxy = LossyProxy(nodes[0])
    yield proxy
    proxy.close()

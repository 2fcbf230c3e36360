"""Each file of cases shares one real daemon: a cluster of one node, on a host that has no route out."""

from contextlib import chdir, contextmanager

import pytest

from stackd.api.control.service import REMOVE_STACK, NameRequest
from tests.integration.commands.stacks_support import IMAGE
from tests.integration.commands.terminal_support import Terminal
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image


def pytest_configure(config):
    config.addinivalue_line("markers", "commands(*names): the test is the case of these commands, and checks their effects")


@pytest.fixture(scope="module")
def node():
    with cluster_of(1) as cluster:
        cluster.form(1)
        cluster[0].load_image(busybox_image(name=IMAGE))
        yield cluster[0]


@pytest.fixture
def stackd(node, tmp_path):
    """Provide a terminal in an empty directory. Afterwards, remove the test's sources and stacks."""
    with _terminal(node, tmp_path) as terminal:
        yield terminal
    if sources := [source.name for source in node.status().sources if not source.preview_of]:
        terminal(f"source rm {' '.join(sources)}")
    with node.client() as client:
        for stack in node.status().stacks:
            client.call(REMOVE_STACK, NameRequest(name=stack.name))
    node.eventually(lambda: not node.services(), "no service is left")


@pytest.fixture
def new_host(tmp_path):
    """Provide a terminal on a host of the test's own, whose daemon hasn't been started."""
    with cluster_of(1, started=False) as cluster, _terminal(cluster[0], tmp_path) as terminal:
        yield terminal


@contextmanager
def _terminal(node, home):
    (home / "work").mkdir()
    with chdir(home / "work"):
        yield Terminal(node, home)

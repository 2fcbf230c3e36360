"""An order waits for a proxy that can't listen, and follows as soon as the CA's limits allow."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.cluster_settings import ClusterRequest
from stackd.base.time import HOUR, MINUTE
from stackd.engine.admit.inputs import RegisterNode, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, CertificateOrder
from stackd.ingress.acme import LETS_ENCRYPT, RATE_LIMITED, AcmeError
from stackd.manager.ingress.acme_orders import AcmeOrders
from stackd.manager.ingress.handlers import updated_acme_settings
from stackd.manager.ingress.order_retries import after_failure
from stackd.security.keys import RootKey
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description

HOST = "app.example.com"
REJECTION = AcmeError("connection refused", "invalid")


class RejectedOrders(AcmeOrders):
    """Two entry nodes, of which DNS names the first, and a CA that rejects every order. `tries` has their times."""

    def __init__(self, error=REJECTION, **settings):
        self.cluster = ToyCluster(2, checked=False)
        self.time = HOUR
        self.tries = []
        self._error = error
        key = RootKey.generate()
        acme = updated_acme_settings(ClusterRequest(acme_email="a@example.com", acme_directory="https://localhost"), None, key)
        self.cluster.submit(UpdateCluster(acme=replace(acme, **settings), principal=TEST_USER))
        for number in (1, 2):
            self.report(number, is_down=False)
            self.cluster.submit(UpdateNode(id=f"node{number}", labels=((ENTRY_LABEL, "on"),), principal=TEST_USER))
        super().__init__(lambda: self.cluster.view, self.submit, key, self, int, int, lambda _host: ["192.0.2.1"])

    def now(self):
        return self.time

    async def submit(self, given):
        return self.cluster.submit(given)

    def report(self, number, *, is_down):
        description = replace(a_description(number), is_proxy_down=is_down)
        self.cluster.submit(RegisterNode(id=f"node{number}", description=description, address=f"192.0.2.{number}"))

    def pass_minute(self, *, is_down):
        self.report(1, is_down=is_down)
        self.time += MINUTE
        asyncio.run(self.advance_order(HOST))

    async def _certificate(self, *_):
        self.tries.append(self.time)
        raise self._error


def test_ca_is_not_asked_until_the_proxy_listens():
    orders = RejectedOrders()
    orders.pass_minute(is_down=True)
    assert not orders.tries
    assert "waiting for the proxy" in orders.cluster.view.name_orders[HOST].trouble
    orders.pass_minute(is_down=False)
    assert orders.tries == [orders.time]


def test_delay_of_earlier_failures_ends_when_the_proxy_listens_again():
    orders = RejectedOrders()
    for is_down in (False, False, False, True):
        orders.pass_minute(is_down=is_down)
    assert len(orders.tries) == 2
    orders.pass_minute(is_down=False)
    assert len(orders.tries) == 3


def test_proxy_that_keeps_failing_stays_below_five_tries_an_hour():
    orders = RejectedOrders()
    for is_down in (False, True) * 40:
        orders.pass_minute(is_down=is_down)
    assert len(orders.tries) == 8
    assert all(fifth - first >= HOUR for first, fifth in zip(orders.tries, orders.tries[4:], strict=False))


@pytest.mark.parametrize("kind", [RATE_LIMITED, ""])
def test_delay_that_the_ca_has_asked_for_stays(kind):
    orders = RejectedOrders(AcmeError("later", kind, after_seconds=3600))
    for is_down in (False, True, False):
        orders.pass_minute(is_down=is_down)
    assert len(orders.tries) == 1


def test_proxy_that_the_ca_would_not_ask_holds_nothing_up():
    elsewhere = RejectedOrders()
    elsewhere.report(2, is_down=True)
    elsewhere.pass_minute(is_down=False)
    by_dns = RejectedOrders(challenge="dns-01", hook="/hook")
    by_dns.pass_minute(is_down=True)
    assert len(elsewhere.tries) == len(by_dns.tries) == 1


def test_tries_left_count_only_the_last_hour():
    order = CertificateOrder(host=HOST, next_try=HOUR)
    for left in (4, 3, 2, 4, 4):
        order = after_failure(order, REJECTION, LETS_ENCRYPT, order.next_try)
        assert f"{left} of 5 tries left" in order.trouble

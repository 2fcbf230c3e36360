"""The periodic check of the proxy repeats no planning, and still repairs what has changed."""

from unittest import mock

import pytest

from stackd.ingress import haproxy_runtime
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.ingress.traffic import TrafficMeter
from tests.support.servers.ingress_proxy import a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")


def test_a_check_takes_three_connections_and_repairs_a_route_without_planning_again(tmp_path):
    route = a_route("shop.test")
    with ingress_proxy(tmp_path) as proxy:
        proxy.serve(route)
        proxy.reconciler.close()
        runtime = HaproxyRuntime(tmp_path)
        runtime.read()
        runtime.apply(proxy.reconciler.desired)

        def check():
            runtime.read(chains=False)
            runtime.apply(proxy.reconciler.desired)
            runtime.measure(TrafficMeter())

        with mock.patch.object(haproxy_runtime, "plan_tables", side_effect=AssertionError):
            with mock.patch.object(runtime, "_send", wraps=runtime._send) as send:
                check()
            assert send.call_count == 3
            runtime._send(f"clear map {tmp_path}/routes.map")
            assert proxy.get("shop.test").status != 200
            check()
            assert proxy.get("shop.test").status == 200

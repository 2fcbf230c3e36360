"""Tests of the `stackd network`, `config` and `secret` commands. Secret values must never be printed."""

from __future__ import annotations

import json
from pathlib import Path

from stackd.api.control.cluster_settings import ClusterRequest
from stackd.api.control.networks import NetworkRequest
from stackd.api.control.objects import UPDATE_CONTENT, ContentRequest, FileRequest, RemoveRequest
from stackd.api.control.service import Services
from stackd.spec.stack import ExternalKind, NetworkSpec, Pool
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_cluster, a_config, a_network, a_secret, a_service, some_settings


def test_network_ls_shows_subnets_and_services(stackd: CliRunner) -> None:
    stackd.control.network_list = (a_network(), a_network("local", driver="bridge", subnets=(), services=()))
    assert stackd("network", "ls").out == (
        "ID             NAME         DRIVER    SUBNET        STATE   SERVICES\n"
        "netw5m1q0x8c   shop_front   overlay   10.0.0.0/20   ready   shop_web\n"
        "netw5m1q0x8c   local        bridge                  ready\n"
    )


def test_network_ls_wide_shows_address_usage_and_the_status_message(stackd: CliRunner) -> None:
    stackd.control.network_list = (a_network(state="waiting", message="the subnet is taken"),)
    assert (
        stackd("network", "ls", "-o", "wide")
        .out.splitlines()[1]
        .endswith("waiting   shop_web   10.0.0.1   4 of 4093   4096       shop    the subnet is taken")
    )


def test_network_ls_abbreviates_a_long_list_of_services(stackd: CliRunner) -> None:
    stackd.control.network_list = (a_network(services=("a", "b", "c", "d", "e")),)
    assert "a, b, c and 2 more" in stackd("network", "ls").out


def test_network_inspect_accepts_an_id_prefix(stackd: CliRunner) -> None:
    stackd.control.network_list = (a_network(),)
    assert "10.0.0.1" in stackd("network", "inspect", "netw5").out
    assert json.loads(stackd("network", "inspect", "shop_front", "-o", "json").out)["kind"] == "Network"
    assert stackd("network", "inspect", "nothing").code == 1


def test_network_create_sends_its_address_pools(stackd: CliRunner) -> None:
    subnets = ("--subnet", "10.9.0.0/16", "--gateway", "10.9.0.1", "--subnet", "fd00:9::/64")
    assert stackd("network", "create", "--ipv6", *subnets, "--label", "tier=front", "common").out == "common\n"
    pools = (Pool(subnet="10.9.0.0/16", gateway="10.9.0.1"), Pool(subnet="fd00:9::/64"))
    spec = NetworkSpec(name="common", ipv6=True, pools=pools, labels=(("tier", "front"),))
    assert stackd.control.requests == [NetworkRequest(spec=spec)]


def test_network_create_with_a_gateway_but_no_subnet_is_a_usage_error(stackd: CliRunner) -> None:
    assert stackd("network", "create", "--gateway", "10.9.0.1", "common").code == 64


def test_config_ls_shows_size_and_services(stackd: CliRunner) -> None:
    stackd.control.config_list = (a_config(),)
    assert stackd("config", "ls").out == (
        "ID             NAME        SIZE   SERVICES   CREATED         UPDATED\n"
        "c0nf5m1q0x8c   shop_site   11B    shop_web   5 minutes ago   about a minute ago\n"
    )


def test_config_inspect_prints_the_content(stackd: CliRunner) -> None:
    stackd.control.config_list = (a_config(),)
    assert stackd("config", "inspect", "shop_site").out.endswith("Content:\nlisten 80;\n")
    document = json.loads(stackd("config", "inspect", "shop_site", "-o", "json").out)
    assert document["data"] == "bGlzdGVuIDgwOwo="
    assert document["config"]["name"] == "shop_site"


def test_config_inspect_prints_only_the_size_of_binary_content(stackd: CliRunner) -> None:
    stackd.control.config_list = (a_config(),)
    stackd.control.config_data = b"\xff\xfe"
    assert stackd("config", "inspect", "shop_site").out.endswith("(2 bytes of binary data)\n")


def test_config_create_sends_the_file_content(stackd: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "site.conf"
    file.write_bytes(b"listen 80;")
    assert stackd("config", "create", "--label", "tier=front", "site", str(file)).out == "site\n"
    assert stackd.control.requests == [FileRequest(name="site", data=b"listen 80;", labels={"tier": "front"})]


def test_config_create_with_a_missing_file_is_a_usage_error(stackd: CliRunner, tmp_path: Path) -> None:
    ended = stackd("config", "create", "site", str(tmp_path / "none"))
    assert ended.code == 64
    assert "No such file" in ended.err


def test_secret_ls_shows_metadata_without_values(stackd: CliRunner) -> None:
    stackd.control.secret_list = (a_secret(),)
    assert stackd("secret", "ls").out == (
        "ID             NAME            SERVICES            CREATED         UPDATED\n"
        "secr5m1q0x8c   shop_password   shop_db, shop_web   5 minutes ago   5 minutes ago\n"
    )


def test_secret_create_keeps_the_value_out_of_output_and_repr(stackd: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_bytes(b"s3cret")
    ended = stackd("secret", "create", "db_password", str(file))
    assert ended.out == "db_password\n"
    assert "s3cret" not in ended.out + ended.err
    (request,) = stackd.control.requests
    assert request.data == b"s3cret"
    assert "s3cret" not in repr(request)


def test_secret_inspect_shows_services_and_labels(stackd: CliRunner) -> None:
    stackd.control.secret_list = (a_secret(),)
    page = stackd("secret", "inspect", "shop_password").out
    assert "shop_db, shop_web" in page
    assert "tier=back" in page


def test_network_config_and_secret_rm_remove_objects_by_name(stackd: CliRunner) -> None:
    for kind in ExternalKind:
        assert stackd(str(kind), "rm", "one", "two").out == "one\ntwo\n"
    assert stackd.control.requests == [RemoveRequest(kind=kind, name=name) for kind in ExternalKind for name in ("one", "two")]


def test_network_config_and_secret_ls_print_one_name_per_line(stackd: CliRunner) -> None:
    stackd.control.network_list = (a_network("one"), a_network("two"))
    stackd.control.config_list = (a_config("one"), a_config("two"))
    stackd.control.secret_list = (a_secret("one"), a_secret("two"))
    for kind in ExternalKind:
        assert stackd(str(kind), "ls", "-o", "name").out == "one\ntwo\n"
        assert [item["name"] for item in json.loads(stackd(str(kind), "ls", "-o", "json").out)["items"]] == ["one", "two"]


def test_cluster_update_prints_the_new_settings(stackd: CliRunner) -> None:
    stackd.control.info = a_cluster(cluster=some_settings(rebalance_tasks=2))
    assert stackd("cluster", "update", "--rebalance", "2").out == (
        "ID:            c1uster\n"
        "History:       5 tasks per slot\n"
        "Rebalance:     2 tasks at a time\n"
        "Subnets:       /20 of 10.0.0.0/8\n"
        "Host access:   everything\n"
        "Secrets:       shared by all stacks\n"
        "Autolock:      off\n"
        "Certificates:  valid for 3 months\n"
    )
    assert stackd.control.requests[0] == ClusterRequest(rebalance=2)
    assert json.loads(stackd("cluster", "update", "-o", "json").out)["rebalance_tasks"] == 0


def test_secret_update_waits_for_the_services_that_use_it(stackd: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("new")
    stackd.control.secret_list = (a_secret("common", services=("shop_web",)), a_secret("idle", services=()))
    stackd.control.service_list = (a_service(),)
    stackd.control.pushed = ((a_service(),),)
    stackd.control.handlers[UPDATE_CONTENT] = lambda _: Services(items=(a_service(),))
    assert stackd("secret", "update", "common", str(file)).out == "shop_web converged\n"
    assert ContentRequest(kind=ExternalKind.SECRET, name="common", data=b"new") in stackd.control.requests
    assert stackd("secret", "update", "idle", str(file)).out == "idle: not used by any service\n"

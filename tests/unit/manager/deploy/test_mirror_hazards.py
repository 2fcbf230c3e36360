"""A change stops for the mirror that it introduces or removes, and each remedy lets it through."""

import json
import re

import pytest
from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import RestoreStacks, UpdateCluster
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, Availability, Role
from stackd.engine.state.values.nodes import MirrorSupport
from stackd.manager.deploy.plan_mirrors import rollback_warnings
from stackd.manager.sources.options import POLL
from stackd.manager.views.mirrors.problems import mirror_problems
from tests.manual.pages import ROOT
from tests.support.builders.engine import BAD, TEST_USER, a_node
from tests.support.builders.live_manager import play
from tests.support.builders.mirror_files import FileCluster, a_mirrored_shop, shop
from tests.support.builders.mirrors import GIB, ROOMY
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.spec import load

NO_DRBD = MirrorSupport(obstacle="it lacks drbd-utils", hint="run `apt-get install drbd-utils` there")
CONSENT = {"unmirrored": ["db"]}


def proposed_size(violation):
    return re.search(r"mirror: (\w+)\}", violation.hint)[1]


def a_plain_shop(**options):
    cluster = FileCluster(**options)
    cluster.apply(shop())
    cluster.settle()
    return cluster


@pytest.mark.parametrize(
    ("nodes", "managers", "codes", "remedy"),
    [
        (3, 3, [], ""),
        (4, 1, ["mirror.needs_managers"], "run `stackd node promote host2 host3`;"),
        (2, 1, ["mirror.needs_managers"], "run `stackd node promote host2`, and `stackd node add USER@HOST --manager`;"),
        (1, 1, ["mirror.needs_managers", "mirror.needs_nodes"], "--manager` for two more servers"),
    ],
)
def test_a_mirror_needs_three_managers(nodes, managers, codes, remedy):
    found = FileCluster(nodes, managers).stops(shop("1GiB"))
    assert [violation.code for violation in found] == codes
    assert all(remedy in violation.hint for violation in found[:1])


def test_one_node_without_drbd_is_no_obstacle_unless_it_has_the_data():
    cluster = FileCluster()
    cluster.set_support(1, NO_DRBD)
    assert cluster.codes(shop("1GiB")) == []
    cluster.apply(shop())
    cluster.settle()
    (violation,) = cluster.stops(shop("1GiB"))
    assert violation.code == "mirror.needs_drbd"
    assert violation.hint.startswith("for host1, run `apt-get install drbd-utils` there")
    cluster.set_support(1, ROOMY)
    assert cluster.codes(shop("1GiB")) == []


def test_all_that_is_missing_is_named_at_once():
    cluster = FileCluster(managers=1)
    cluster.put(replace(cluster.view.cluster, encrypts_traffic=False))
    for number in (1, 2, 3):
        cluster.set_support(number, replace(NO_DRBD, free_bytes=GIB))
    found = cluster.stops(shop("5GiB"))
    assert [violation.code.partition("_")[2] for violation in found] == ["managers", "encryption", "drbd", "space"]
    assert "host1, host2, host3 can't hold a copy: it lacks drbd-utils" in found[2].message


def test_space_is_needed_on_two_nodes_and_the_proposed_size_fits():
    cluster = FileCluster()
    cluster.set_support(2, MirrorSupport(free_bytes=9 * GIB))
    assert cluster.codes(shop("20GiB")) == []
    cluster.set_support(3, MirrorSupport(free_bytes=9 * GIB))
    (violation,) = cluster.stops(shop("20GiB"))
    assert violation.code == "mirror.needs_space"
    assert cluster.codes(shop(proposed_size(violation))) == []


def test_the_mirrors_of_one_change_do_not_count_on_the_same_space():
    def stack(*names):
        key = {"volumes": {"mirror": "60GiB"}}
        services = {name: {"image": "app:1", "volumes": [f"{name}:/srv"], "x-stackd": key} for name in names}
        return json.dumps({"name": "shop", "services": services, "volumes": dict.fromkeys(names)})

    assert FileCluster().codes(stack("db")) == []
    assert FileCluster().codes(stack("db", "files")) == ["mirror.needs_space"]
    assert FileCluster(4).codes(stack("db", "files")) == []


def test_data_that_is_known_not_to_fit_stops_the_change():
    cluster = a_plain_shop()
    (copy,) = cluster.view.copies_of("shop_data")
    cluster.put(replace(copy, backup=VolumeBackup(target="nas", at=cluster.now, size_bytes=3 * GIB)))
    (violation,) = cluster.stops(shop("2GiB"))
    assert violation.code == "mirror.too_small"
    assert cluster.codes(shop(proposed_size(violation))) == []


def test_constraints_and_drained_nodes_leave_too_few_nodes():
    cluster = FileCluster()
    pinned = shop("1GiB", deploy={"placement": {"constraints": ["node.hostname == host1"]}})
    assert cluster.codes(pinned) == ["mirror.needs_nodes"]
    cluster.drain(2)
    cluster.drain(3)
    (violation,) = cluster.stops(shop("1GiB"))
    assert "run `stackd node update --availability active host2`" in violation.hint
    cluster.drain(2, Availability.ACTIVE)
    assert cluster.codes(shop("1GiB")) == []


def test_the_running_database_leaves_room_for_itself():
    cluster = FileCluster()
    large = {"resources": {"reservations": {"cpus": "6"}}}
    cluster.apply(shop(deploy=large))
    cluster.settle()
    assert cluster.codes(shop("1GiB", deploy=large)) == []


def test_an_unrelated_release_goes_through_while_nodes_are_down():
    cluster = a_mirrored_shop()
    cluster.lose(2)
    cluster.lose(3)
    cluster.rounds(10)
    release = shop("1GiB", image="postgres:16.1")
    plan = cluster.plan(release)
    assert (plan.services[0].blocked, plan.warnings) == ("", ())
    cluster.apply(release)
    cluster.until(lambda: cluster.images("shop_db") == ["postgres:16.1"])


def test_growth_needs_only_the_additional_space():
    cluster = a_mirrored_shop("60GiB")
    for number in (1, 2):
        cluster.set_support(number, MirrorSupport(free_bytes=40 * GIB))
    assert cluster.codes(shop("90GiB")) == []
    assert cluster.codes(shop("101GiB")) == ["mirror.needs_space"] * 2


def test_the_plan_says_what_each_change_of_the_key_does():
    def effect(cluster, text):
        plan = cluster.plan(text)
        (service,) = plan.services
        assert not service.blocked
        return service.replaced, plan.warnings[0].message

    assert effect(FileCluster(), shop("1GiB")) == (0, "the mirror of shop_data will reserve 1GiB on host1 and host2")
    stops, message = effect(a_plain_shop(), shop("1GiB"))
    assert (stops, "shop_db will stop once" in message) == (1, True)
    cluster = a_mirrored_shop()
    stops, message = effect(cluster, shop("2GiB"))
    assert (stops, "will grow from 1GiB to 2GiB" in message) == (0, True)
    stops, message = effect(cluster, shop(top=CONSENT))
    assert (stops, "ends: shop_db will stop once" in message) == (1, True)


def test_removing_the_key_needs_the_line_that_the_hint_gives():
    cluster = a_mirrored_shop()
    (violation,) = cluster.stops(shop())
    assert violation.code == "mirror.removed"
    assert "`x-stackd: {unmirrored: [db]}`" in violation.hint
    assert cluster.codes(shop(proposed_size(violation))) == []
    cluster.apply(shop(top=CONSENT))
    cluster.until(lambda: not cluster.view.mirrors)
    cluster.settle()
    assert cluster.serving_nodes("shop_db") == ["node1"]
    assert cluster.codes(shop()) == []


def test_a_commit_that_returns_to_the_definition_before_the_key_needs_that_line_too():
    cluster = FileCluster()
    cluster.apply(shop())
    cluster.settle()
    cluster.apply(shop("1GiB"))
    cluster.until_whole("shop_data")
    assert [violation.code for violation in cluster.stops_of_commit(shop())] == ["mirror.removed"]
    assert cluster.stops_of_commit(shop("1GiB")) == []


def test_removing_the_service_asks_nothing_about_its_mirror():
    other = json.dumps({"name": "shop", "services": {"web": {"image": "web:1"}}})
    assert a_mirrored_shop().codes(other) == []


def test_a_rollback_keeps_the_mirror_even_if_that_release_had_the_consent():
    cluster = FileCluster()
    cluster.apply(shop(top=CONSENT))
    cluster.settle()
    earlier = current_manifest(cluster.view, "shop")
    cluster.apply(shop("1GiB", top=CONSENT))
    cluster.until_whole("shop_data")
    before = cluster.store.freeze().view
    cluster.submit(RestoreStacks(label="back", source="", stacks=(earlier,), principal=TEST_USER))
    assert "is kept" in "".join(rollback_warnings(before, cluster.view, ["shop"]))
    cluster.rounds(30)
    assert cluster.mirror("shop_data").is_whole
    assert [problem.code for problem in mirror_problems(cluster.view, cluster.now)] == ["mirror.unasked"]
    assert cluster.codes(shop(image="postgres:16.1")) == []

    cluster.apply(shop(top=CONSENT))  # the definition is the one that runs
    cluster.until(lambda: not cluster.view.mirrors)


def test_an_automatic_revert_keeps_the_mirror():
    def with_web(text, image):
        stack = json.loads(text)
        stack["services"]["web"] = {"image": image}
        stack["x-stackd"]["on_failure"] = "revert-unless-data"
        return json.dumps(stack)

    cluster = FileCluster()
    cluster.apply(with_web(shop(top=CONSENT), "web:1"))
    cluster.settle()
    cluster.rounds(10, 5 * 10**9)
    cluster.apply(with_web(shop("1GiB"), BAD))
    cluster.until(lambda: cluster.service("shop_db").settings.mirror_bytes > 0)
    cluster.until(lambda: not cluster.service("shop_db").settings.mirror_bytes)
    cluster.until_whole("shop_data")
    assert cluster.mirror("shop_data").volumes == ("shop_data",)


def test_plan_apply_and_a_source_agree_and_the_source_goes_on_without_a_new_commit():
    async def story(manager):
        source = await PlannedSource(manager).add()
        spec = load(shop("1GiB")).spec
        plan = await manager.plan(spec)
        codes = {violation.code for violation in plan.violations}
        assert codes == {"mirror.needs_managers", "mirror.needs_encryption", "mirror.needs_nodes", "mirror.needs_drbd"}
        with pytest.raises(StackdError) as refusal:
            await manager.apply(spec)
        assert refusal.value.message == plan.refused
        source.commit({"shop/compose.yaml": shop("1GiB")})
        with pytest.raises(StackdError):
            await source.sync()
        assert all(code in repr(manager.view.source_statuses["main"]) for code in codes)

        for number in (2, 3, 4):
            joining = manager.registration()
            description = replace(joining.description, hostname=f"host{number}", mirror_support=ROOMY, features=("tunnel",))
            node = replace(a_node(number), role=Role.MANAGER)
            await manager.submit(replace(joining, id=node.id, node=node, description=description))
        await manager.writer.execute(UpdateCluster(encrypts_traffic=True, principal=SYSTEM))
        await source.watcher().sync_now(POLL)
        assert manager.service("shop_db").settings.mirror_bytes == GIB

    play(story)


def test_the_example_becomes_a_whole_mirror():
    cluster = FileCluster()
    cluster.apply((ROOT / "examples/stacks/mirror/stack.yaml").read_text())
    cluster.until_whole("ledger_data")
    assert cluster.serving_nodes("ledger_db") == [cluster.mirror("ledger_data").order.primary]

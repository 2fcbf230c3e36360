"""A project's missing folder may be created until a node has had it, and its creation is no change of the stack."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.state.volumes.new_folders import creatable_folders, with_noted_folders
from stackd.manager.deploy.data_paths.missing_paths import NeededPath, missing_path_warnings
from stackd.spec.stack import ServiceMode
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import FOLDER, DataCluster
from tests.unit.engine.volumes.volumes_support import a_database

TASK = a_database("v1", replace(FOLDER, source="/srv/db"))


def deployed(**keys):
    cluster = DataCluster()
    cluster.deploy(("db", TASK, settings(1, new_folders=("/srv/db", "/srv/other"), **keys)))
    cluster.rounds(10, SECOND)
    service = cluster.view.service_named("shop_db")
    return cluster.view, service, cluster.view.tasks_of_service(service.id)[0]


def test_folder_that_a_node_has_had_is_not_created_again():
    assert creatable_folders(*deployed()) == ("/srv/other",)


def test_global_service_creates_its_folder_once_on_each_node():
    view, service, task = deployed(mode=ServiceMode.GLOBAL)
    successor = replace(task, id="next")
    assert creatable_folders(view, service, successor) == ("/srv/other",)
    assert creatable_folders(view, service, replace(successor, node_id="new")) == ("/srv/db", "/srv/other")


def test_note_stays_while_the_folder_is_mounted():
    _, service, _ = deployed()
    assert with_noted_folders(settings(1), TASK, service).new_folders == ("/srv/db",)


@pytest.mark.parametrize(("follows_compose", "first_choice"), [(False, "write `dialect: compose`"), (True, "run `mkdir")])
def test_missing_folders_share_one_warning_that_offers_the_dialect_first(follows_compose, first_choice):
    view, _, task = deployed()
    missing = [NeededPath(f"/srv/{name}", f"shop_{name}", (task.node_id,), follows_compose) for name in ("a", "b")]
    (warning,) = missing_path_warnings(view, missing)
    assert warning.message.startswith("shop_a, shop_b can't start: /srv/a and 1 more don't exist")
    assert warning.hint.startswith(first_choice)
    assert "mkdir -p /srv/a /srv/b" in warning.hint

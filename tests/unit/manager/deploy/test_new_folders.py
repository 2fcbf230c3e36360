"""A project's missing folder may be created until a node has had it, and its creation is no change of the stack."""

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.state.volumes.new_folders import creatable_folders, with_noted_folders
from stackd.spec.stack import ServiceSpec, StackSpec
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import FOLDER, DataCluster
from tests.unit.engine.volumes.volumes_support import a_database

TASK = a_database("v1", replace(FOLDER, source="/srv/db"))


def deployed():
    cluster = DataCluster()
    cluster.deploy(("db", TASK, settings(1, new_folders=("/srv/db", "/srv/other"))))
    cluster.rounds(10, SECOND)
    return cluster.view


def test_folder_that_a_node_has_had_is_not_created_again():
    view = deployed()
    assert creatable_folders(view, view.service_named("shop_db")) == ("/srv/other",)


def test_note_stays_while_the_folder_is_mounted():
    stack = with_noted_folders(deployed(), StackSpec(name="shop", services=(ServiceSpec(name="db", task=TASK),)))
    assert stack.services[0].settings.new_folders == ("/srv/db",)

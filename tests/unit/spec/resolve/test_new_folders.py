"""Without a dialect, the missing folders of a project are noted for creation, and no task spec changes."""

import pytest

from stackd.gitops.reader import StackReader
from stackd.gitops.trees.directory import DirectoryFiles, DirectoryTree, is_missing
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext


def load(project, mount, *, top="", other="/tmp:/tmp", look=is_missing):
    text = f"{top}\nservices:\n  app: {{image: a, volumes: [{mount}]}}\n  other: {{image: a, volumes: ['{other}']}}"
    context = LoadContext("compose.yaml", "shop", DirectoryFiles(project), {"PWD": str(project)}, is_missing=look)
    return load_stack(text.encode(), context).spec.services[0]


@pytest.mark.parametrize("source", ["./data/db", "${PWD}/data/db"])
def test_missing_writable_folder_is_noted_outside_the_task_spec(tmp_path, source):
    service = load(tmp_path, f"'{source}:/db'")
    assert service.settings.new_folders == (f"{tmp_path}/data/db",)
    assert service.task == load(tmp_path, f"'{source}:/db'", look=None).task


@pytest.mark.parametrize(
    "mount",
    [
        "'./present:/data'",
        "'./data:/data:ro'",
        "'./config.yml:/config.yml'",
        "'./disk/data:/data'",
        "'/no/such/place:/data'",
        "{type: bind, source: ./data, target: /data}",
    ],
)
def test_other_paths_are_not_created(tmp_path, mount):
    (tmp_path / "present").mkdir()
    (tmp_path / "disk").symlink_to(tmp_path / "unmounted")
    assert load(tmp_path, mount).settings.new_folders == ()


def test_reader_may_create_the_folder_that_another_service_writes(tmp_path):
    assert load(tmp_path, "'./data:/data:ro'", other="./data:/data").settings.new_folders == (f"{tmp_path}/data",)


def test_swarm_dialect_creates_nothing(tmp_path):
    assert load(tmp_path, "'./data:/data'", top="x-stackd: {dialect: swarm}").settings.new_folders == ()


def test_directory_source_notes_its_missing_folder(tmp_path):
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {app: {image: a, volumes: ['./data:/data']}}")
    (stack,) = StackReader({}).read(DirectoryTree(tmp_path), "ops").stacks
    assert stack.spec.services[0].settings.new_folders == (f"{tmp_path}/data",)

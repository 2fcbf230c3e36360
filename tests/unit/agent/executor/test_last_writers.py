"""The last writers of a volume lie beside its files, where a node with a new data directory finds them."""

import pytest

from stackd.agent.executor.volume_marks import inspect_folder, write_writers
from stackd.engine.state.values.data_identity import ImageBuild, LastWriters


def test_the_last_writers_are_read_back_and_hidden_from_tasks(tmp_path):
    (folder := tmp_path / "_data").mkdir()
    writers = LastWriters(at=5, images=(("shop_db", ImageBuild(name="db:2", builds=("sha256:a",))),))
    write_writers(folder, writers)
    assert inspect_folder("shop_data", folder).writers == writers
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize("text", ["", "{}", "[-1, []]", f"[{2**70}, []]", '[5, [["shop_db"]]]'])
def test_a_damaged_record_counts_as_none(tmp_path, text):
    (folder := tmp_path / "_data").mkdir()
    (tmp_path / "stackd-writers").write_text(text)
    assert inspect_folder("shop_data", folder).writers is None

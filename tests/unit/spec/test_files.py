"""Tests that DictFiles follows the rules of the `Files` protocol."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.spec.files import MAX_FILE_BYTES, DictFiles, path_inside


@pytest.mark.parametrize("path", ["site.conf", "./site.conf", "a/../site.conf"])
def test_in_memory_file_reader_finds_a_file_by_any_equivalent_path(path: str) -> None:
    assert DictFiles({"./site.conf": b"x"}).read(path) == b"x"


@pytest.mark.parametrize("path", ["/etc/passwd", "../x", "a/../../x", "..", "a\0b"])
def test_in_memory_file_reader_rejects_a_path_outside_its_directory(path: str) -> None:
    with pytest.raises(StackdError) as caught:
        DictFiles({}).read(path)
    assert caught.value.code == "spec.file.escapes"


def test_relative_path_that_stays_inside_its_base_directory_is_normalized() -> None:
    assert path_inside("./a//b/../c") == "a/c"


@pytest.mark.parametrize(("size", "code"), [(None, "spec.file.missing"), (MAX_FILE_BYTES + 1, "spec.file.too_large")])
def test_in_memory_file_reader_rejects_a_missing_or_oversized_file(size: int | None, code: str) -> None:
    files = DictFiles({} if size is None else {"a": b"x" * size})
    with pytest.raises(StackdError) as caught:
        files.read("a")
    assert caught.value.code == code

"""Checks that setting each image of real-world stack files, and setting it back, restores every byte."""

from __future__ import annotations

import shutil
from collections import Counter

import pytest

from stackd.base.errors import StackdError
from stackd.cli.image_edit.edit import ImageRequest, prepare_edit, write_files
from stackd.cli.image_edit.stacks import load_stacks
from stackd.images.reference import split_version
from tests.corpus.corpus_support import folders


def as_windows(data):
    return b"\xef\xbb\xbf" + data.replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")


def services_by_image(file):
    try:
        services = load_stacks((str(file),), "")[0].loaded.document.services
    except StackdError:
        return {}
    images = {one.image for one in services.values() if one.image and "$" not in one.image}
    return {image: tuple(name for name, one in services.items() if one.image == image) for image in images}


@pytest.mark.long
@pytest.mark.parametrize("convert", [bytes, as_windows])
def test_setting_an_image_and_setting_it_back_restores_every_byte(tmp_path, convert):
    outcomes = Counter()
    for folder in folders():
        file = shutil.copytree(folder, tmp_path / folder.name, symlinks=True) / "stack.yml"
        file.write_bytes(convert(file.read_bytes()))
        for image, services in services_by_image(file).items():
            try:
                edit = prepare_edit(ImageRequest((str(file),), f"{split_version(image)[0]}:9.9.9", services))
            except StackdError as error:
                print(folder.name, error)
                outcomes[error.code] += 1
                continue
            originals = {path: path.read_bytes() for path in edit.contents}
            write_files(edit.contents)
            assert originals != edit.contents
            assert prepare_edit(ImageRequest((str(file),), image, services)).contents == originals, (folder.name, image)
            write_files(originals)
            outcomes["restored"] += 1
    print(outcomes)
    assert outcomes["restored"] > 0.95 * outcomes.total()

"""The files that an image has below a path, read from its layers and from Docker's archive."""

import io
import os
import tarfile

from stackd.images.file_digests import digests_in_archive, digests_in_layers


def a_layer(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    return str(root)


def test_layers_are_merged_like_the_archive_of_their_container(tmp_path):
    bottom = a_layer(tmp_path / "bottom", {"srv/www/index": "old", "srv/www/css/site": "a", "srv/www/gone/x": "", "etc/x": ""})
    top = a_layer(tmp_path / "top", {"srv/www/index": "new", "srv/www/gone": "a file"})
    merged = a_layer(tmp_path / "merged", {"index": "new", "css/site": "a", "gone": "a file"})
    for folder in (f"{top}/srv/www", merged):
        os.symlink("/etc", f"{folder}/link")
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as entries:
        entries.add(merged, "www")
    archive.seek(0)
    digests = digests_in_layers([top, bottom], "/srv/www")
    assert sorted(digests) == ["/srv/www/css/site", "/srv/www/gone", "/srv/www/index", "/srv/www/link"]
    assert digests == digests_in_archive(archive, "/srv/www")


def test_link_in_an_image_never_leads_to_the_files_of_the_host(tmp_path):
    (tmp_path / "layer").mkdir()
    (tmp_path / "layer/www").symlink_to(a_layer(tmp_path / "host", {"inner/file": "x"}))
    assert not digests_in_layers([str(tmp_path / "layer")], "/www/inner")

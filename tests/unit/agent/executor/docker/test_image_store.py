"""Tests of a node's use of Docker's containerd store."""

import gzip
import io
import json
import tarfile

import pytest
from msgspec.structs import replace

from stackd.agent.executor.docker.engine.image_store import find_image_root
from stackd.agent.executor.docker.loaded_pushes import LoadedPushes
from stackd.engine.state.values import PushedImage
from stackd.images.archive import open_archive
from stackd.images.oci_archive import write_oci_without
from stackd.spec.builds.recipe import built_name
from tests.support.images.archives import digest_of, image_config, tar_of

WEB = PushedImage(name="web:1", content="archive", size_bytes=1, pushed_at=1, ids=("config",))


def test_a_push_is_known_after_a_restart_until_it_or_dockers_tag_changes(tmp_path):
    (tmp_path / "loads").write_text("damaged")
    LoadedPushes(tmp_path / "loads").record(WEB, "sha256:manifest")
    loads = LoadedPushes(tmp_path / "loads")

    assert loads.matches(WEB, "sha256:manifest")
    assert not loads.matches(WEB, "sha256:other")
    assert not loads.matches(replace(WEB, content="newer"), "sha256:manifest")
    built = replace(WEB, name=built_name("shop", "a" * 64))
    assert loads.matches(built, "sha256:loaded-before-the-upgrade")
    assert not loads.matches(built, "")


@pytest.mark.parametrize(
    ("driver", "address", "expected"),
    [
        ("overlay2", "/run/containerd/containerd.sock", "docker"),
        ("io.containerd.snapshotter.v1", "/run/containerd/containerd.sock", "moved"),
        ("io.containerd.snapshotter.v1", "/run/docker/containerd/containerd.sock", "docker/containerd/daemon"),
    ],
)
def test_the_directory_of_images_is_found(tmp_path, driver, address, expected):
    (tmp_path / "docker/containerd/daemon").mkdir(parents=True)
    (tmp_path / "moved").mkdir()
    (tmp_path / "config.toml").write_text(f'root = "{tmp_path}/moved"')
    info = {
        "DockerRootDir": f"{tmp_path}/docker",
        "DriverStatus": [["driver-type", driver]],
        "Containerd": {"Address": address},
    }

    assert find_image_root(info, tmp_path / "config.toml") == f"{tmp_path}/{expected}"


@pytest.mark.parametrize(("pack", "media_type"), [(bytes, ".tar"), (gzip.compress, ".tar+gzip")])
def test_an_oci_layout_describes_the_layer_that_it_leaves_out(tmp_path, pack, media_type):
    layers = [tar_of({"base": b"1"}), tar_of({"code": b"2"})]
    blobs = list(map(pack, layers))
    files = {f"{digest_of(blob)[7:]}.tar": blob for blob in blobs}
    listing = [{"Config": "config", "RepoTags": ["web:1"], "Layers": list(files)}]
    files |= {"config": json.dumps(image_config(layers, {})).encode(), "manifest.json": json.dumps(listing).encode()}
    target = io.BytesIO()
    with open_archive(io.BufferedReader(io.BytesIO(tar_of(files))), tmp_path) as source:
        write_oci_without(source, [source.offset_of(listing[0]["Layers"][0])], target)

    with tarfile.open(fileobj=io.BytesIO(target.getvalue())) as tar:
        written = {member.name.replace("blobs/sha256/", "sha256:"): tar.extractfile(member).read() for member in tar}
    (entry,) = json.loads(written["index.json"])["manifests"]
    assert entry["annotations"] == {"io.containerd.image.name": "docker.io/library/web:1"}
    described = json.loads(written[entry["digest"]])["layers"]
    assert [(layer["digest"], layer["size"]) for layer in described] == [(digest_of(blob), len(blob)) for blob in blobs]
    assert all(layer["mediaType"].endswith(media_type) for layer in described)
    assert [written.get(layer["digest"]) for layer in described] == [None, blobs[1]]

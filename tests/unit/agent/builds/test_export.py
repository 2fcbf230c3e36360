"""An image is exported from the files of Docker's store, or else with `docker save`."""

import base64
import gzip
import hashlib
import io
import json
import tarfile

import pytest

from stackd.agent.builds.export import LayerDigests, export_image
from stackd.content.layout import open_joined, split_archive, stored_layout
from stackd.content.store import ContentStore
from stackd.images.archive import open_archive
from tests.support.images.archives import Blobs, digest_of, docker_archive, image_config, tar_of

BASE = tar_of({"lib/large": b"x" * 100_000, "lib/empty": b""})
CODE = tar_of({"code": b"one"})


class Engine:
    """The data root of an engine with overlay2, and a `docker` that only saves an archive."""

    def __init__(self, home):
        self.home = home
        self.known = LayerDigests()
        self.store = ContentStore(home / "content")
        (home / "docker").write_text('#!/bin/sh\nexec /bin/cat "$0.tar"\n')
        (home / "docker").chmod(0o755)

    def add_image(self, *layers):
        chain_id = ""
        for layer in layers:
            chain_id = digest_of(f"{chain_id} {digest_of(layer)}".encode()) if chain_id else digest_of(layer)
            self._add_layer(chain_id[7:], layer)
        config = json.dumps(image_config(layers, {})).encode()
        self._write(f"image/overlay2/imagedb/content/sha256/{digest_of(config)[7:]}", config)
        return digest_of(config)

    def _add_layer(self, name, layer):
        entries = []
        position = 0
        with tarfile.open(fileobj=io.BytesIO(layer)) as tar:
            for file in tar:
                entries.append({"type": 2, "payload": base64.b64encode(layer[position : file.offset_data]).decode()})
                entries.append({"type": 1, "name": file.name, "size": file.size, "payload": None})
                self._write(f"overlay2/{name}/diff/{file.name}", tar.extractfile(file).read())
                position = file.offset_data + file.size
        entries.append({"type": 2, "payload": base64.b64encode(layer[position:]).decode()})
        record = f"image/overlay2/layerdb/sha256/{name}"
        self._write(f"{record}/cache-id", name.encode())
        self._write(f"{record}/tar-split.json.gz", gzip.compress("\n".join(map(json.dumps, entries)).encode()))

    def _write(self, name, data):
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_bytes(data)

    def export(self, image_id):
        """Put the contents that the store lacks into it, and return the image's layout."""
        image = export_image(image_id, {"PATH": str(self.home)}, str(self.home), self.home, self.known, lambda: None)
        for content in image.contents:
            if not self.store.has(content.digest):
                assert self.store.append(content.digest, 0, image.read(content.digest, 0), content.size_bytes)
        image.close()
        return stored_layout(self.store, image.contents[-1].digest)

    def layers_in(self, layout):
        with open_joined(self.store, layout) as file:
            data = file.read()
        with tarfile.open(fileobj=io.BytesIO(data)) as tar:
            (listed,) = json.load(tar.extractfile("manifest.json"))
            return [tar.extractfile(name).read() for name in listed["Layers"]]


@pytest.fixture
def engine(tmp_path):
    return Engine(tmp_path)


def test_the_archive_has_the_image_and_shares_its_layers_with_one_from_docker_save(engine):
    image_id = engine.add_image(BASE, CODE, CODE)

    layout = engine.export(image_id)

    assert engine.layers_in(layout) == [BASE, CODE, CODE]
    assert layout.digests[0] == split_archive(io.BytesIO(docker_archive(BASE))).digests[0]
    with open_joined(engine.store, layout) as file, open_archive(file, engine.home) as archive:
        assert [ids for _, ids in archive.names("app:1")] == [(image_id[7:],)]
        assert not any(archive.own_names())


def test_a_known_layer_is_read_only_if_the_leader_lacks_it(engine):
    first = engine.export(engine.add_image(BASE, CODE))
    second = engine.add_image(BASE, tar_of({"code": b"two"}))
    engine.store.remove(first.digests[0])
    assert engine.layers_in(engine.export(second))[0] == BASE

    (engine.home / "overlay2" / hashlib.sha256(BASE).hexdigest() / "diff/lib/large").unlink()
    assert engine.layers_in(engine.export(second))[0] == BASE


def test_a_store_whose_files_differ_from_their_digest_is_left_to_docker_save(engine):
    image_id = engine.add_image(BASE)
    (engine.home / "overlay2" / hashlib.sha256(BASE).hexdigest() / "diff/lib/large").write_bytes(b"y" * 100_000)
    (engine.home / "docker.tar").write_bytes(docker_archive(BASE))

    assert engine.layers_in(engine.export(image_id)) == [BASE]


def test_the_containerd_store_gives_the_image_without_its_attestation(engine):
    blobs = Blobs()
    image = blobs.put_image([BASE, CODE], {})
    attestation = blobs.put_image([b"provenance"], {}) | {"platform": {"os": "unknown", "architecture": "unknown"}}
    index = blobs.put_index(image, attestation)
    for digest, data in blobs.items():
        engine._write(f"io.containerd.content.v1.content/blobs/sha256/{digest[7:]}", data)

    layout = engine.export(index["digest"])

    assert list(map(gzip.decompress, engine.layers_in(layout))) == [BASE, CODE]

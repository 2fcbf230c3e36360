"""An attestation in an archive is no image, whatever its config says."""

import hashlib
import io
import json
import tarfile

import pytest

from stackd.images.archive import open_archive

CONFIG = {"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": []}}
UNKNOWN = {"os": "unknown", "architecture": "unknown"}


def read_back(folder, second_config, second_entry):
    """Save an index with an image and a second entry, and return the configs and image IDs that are read from it."""
    path = folder / "image.tar"
    with tarfile.open(path, "w") as tar:

        def put(document, name=""):
            data = json.dumps(document).encode()
            digest = hashlib.sha256(data).hexdigest()
            member = tarfile.TarInfo(name or f"blobs/sha256/{digest}")
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
            return {"digest": f"sha256:{digest}"}

        entries = [put({"config": put(CONFIG)}), put({"config": put(second_config)}) | second_entry]
        put({"manifests": [put({"manifests": entries})]}, "index.json")
    with path.open("rb") as file, open_archive(file, folder) as archive:
        ((_, ids),) = archive.names("app:1")
        return [json.loads(config) for config in archive.configs()], ids


@pytest.mark.parametrize("config", [UNKNOWN, {}], ids=["docker 28", "docker 29.7"])
@pytest.mark.parametrize("entry", [{"platform": UNKNOWN}, {"annotations": {"vnd.docker.reference.digest": "sha256:0"}}])
def test_an_attestation_is_left_out(tmp_path, config, entry):
    configs, ids = read_back(tmp_path, config, entry)
    assert configs == [CONFIG]
    assert len(ids) == 1


def test_an_image_for_another_platform_counts(tmp_path):
    arm = {"os": "linux", "architecture": "arm64"}
    configs, ids = read_back(tmp_path, CONFIG | arm, {"platform": arm})
    assert len(configs) == len(ids) == 2

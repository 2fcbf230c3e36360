"""tarfile raises ValueError or OverflowError, and not TarError, for some numbers in PAX headers."""

import io
import tarfile

import pytest

from stackd.base.errors import StackdError
from stackd.content.tar_copy import InvalidArchive, unpack
from stackd.content.uploads import check_upload
from stackd.images.archive import open_archive


@pytest.mark.parametrize("record", [b"9" * 30 + b" a=b\n", b"21 GNU.sparse.size=x\n"], ids=["length", "size"])
def test_archive_with_a_damaged_pax_record_is_refused(record, tmp_path):
    header = tarfile.TarInfo("header")
    header.type, header.size = tarfile.XHDTYPE, len(record)
    data = header.tobuf() + record.ljust(512, b"\0") + tarfile.TarInfo("file").tobuf() + bytes(1024)
    (path := tmp_path / "archive").write_bytes(data)
    with pytest.raises(StackdError, match="not a valid archive"):
        check_upload(path, "shop")
    with pytest.raises(StackdError), path.open("rb") as file, open_archive(file, tmp_path):
        pass
    with pytest.raises((InvalidArchive, tarfile.TarError)):
        unpack(io.BytesIO(data), str(tmp_path))

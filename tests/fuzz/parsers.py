"""Fuzz targets for the hand-written parsers: damaged input gives a result or the parser's documented error, nothing else.

python -m tests.fuzz.parsers --count 200000 --seed 1
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import sys
import tarfile
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from random import Random

from stackd.base.errors import SpecErrors, StackdError
from stackd.base.time import SECOND, Instant
from stackd.content.tar_copy import InvalidArchive, unpack
from stackd.gitops.settings import read_settings
from stackd.images.archive import open_archive
from stackd.images.model import Platform
from stackd.net.dns.message import InvalidQuery, build_response, parse_query
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.spec.cron import UTC_ZONE, next_after, parse_schedule
from stackd.spec.templating import check_setting
from tests.fuzz.runner import main
from tests.fuzz.values import odd_bytes, odd_json, odd_text
from tests.support.builders.dns import a_query

_PLAINTEXTS = {
    "s.yaml": b"# note\na: text\nb: [1, true]\nc: {d: 1.5}\n",
    "s.json": b'{"a": "text", "b": [1, true], "c": {"d": 1.5}}',
    "s.env": b"# note\nA=text\n",
    "s.ini": b"[s]\na = text\n",
}
_TEMPLATES = (
    '{{printf "%5.2f %03d %s" 1.5 7 .Task.Slot}}',
    '{{if eq 1 2}}a{{else}}{{index .Service.Labels "a1"}}{{end}}',
    "{{range $k, $v := .Service.Labels}}{{$k}}{{end}}{{len (print 1 -2)}}",
)
_SETTINGS = {
    "prune_limit": 2,
    "notify": ["hook1"],
    "windows": [{"days": "mon-fri", "from": "09:00", "to": "17:00", "time_zone": "Etc/GMT+1"}],
    "folders": {"a1": {"approval": "manual"}},
    "commit_status": {"token": "token1"},
}


def dns(random: Random) -> None:
    data = odd_bytes(random, a_query("web.example.test"))
    with suppress(InvalidQuery):
        build_response(data, parse_query(data))


def cron(random: Random) -> None:
    with suppress(StackdError):
        schedule = parse_schedule(odd_text(random, random.choice(("*/5 1-3 1,15 * mon", "0 3/2 29 2 0-7"))))
        next_after(schedule, UTC_ZONE, Instant(1_800_000_000 * SECOND))


def template(random: Random) -> None:
    text = random.choice(_TEMPLATES)
    with suppress(StackdError):
        check_setting(_odd_source(random, text.encode()).decode(errors="replace"))


def settings(random: Random) -> None:
    with suppress(SpecErrors):
        read_settings(json.dumps(odd_json(random, _SETTINGS)).encode())


def sops(random: Random) -> None:
    name = random.choice(list(_PLAINTEXTS))
    data, key = _encrypted(name)
    if random.random() < 0.2:
        data = re.sub(rb"type:\w+", b"type:" + random.choice((b"bool", b"int", b"float", b"time", b"x")), data)
    else:
        data = _odd_source(random, data)
    with suppress(StackdError):
        EncryptedFile(data, name).open(key)


@cache
def _encrypted(name: str) -> tuple[bytes, bytes]:
    identity = age.new_identity()
    data = encrypt(_PLAINTEXTS[name], name, [age.recipient_of(identity)], "2026-01-01T00:00:00Z")
    key = EncryptedFile(data, name).data_key([identity])
    assert key is not None
    return data, key


def image_archive(random: Random) -> None:
    layer = _tar({"file": b"1"})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    documents = {
        "manifest.json": [{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["layer.tar"]}],
        "config.json": {"os": "linux", "architecture": "amd64", "config": {"Env": ["A=1"]}, "rootfs": rootfs},
    }
    data = _tar({"layer.tar": layer} | {name: json.dumps(one).encode() for name, one in odd_json(random, documents).items()})
    file = io.BufferedReader(io.BytesIO(odd_bytes(random, data) if random.random() < 0.3 else data))
    with tempfile.TemporaryDirectory() as scratch, suppress(StackdError), open_archive(file, Path(scratch)) as archive:
        list(archive.names())
        list(archive.images(Platform(os="linux", architecture="amd64")))


def copied_archive(random: Random) -> None:
    file, names = io.BytesIO(), ("", ".", "a", "a/b", "./a/", "c")
    with tarfile.open(fileobj=file, mode="w") as archive:
        for _ in range(3):
            entry = tarfile.TarInfo(random.choice(names))
            entry.type = random.choice((tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.LNKTYPE, tarfile.SYMTYPE))
            entry.linkname, entry.mode = random.choice(names), 0o700
            archive.addfile(entry, io.BytesIO())
    with tempfile.TemporaryDirectory() as folder, suppress(InvalidArchive, OSError, tarfile.TarError):
        unpack(io.BytesIO(file.getvalue()), folder)


def _tar(files: Mapping[str, bytes]) -> bytes:
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return file.getvalue()


def _odd_source(random: Random, data: bytes) -> bytes:
    return odd_bytes(random, data) if random.random() < 0.5 else odd_text(random, data.decode()).encode()


TARGETS: tuple[Callable[[Random], None], ...] = (dns, cron, template, settings, sops, image_archive, copied_archive)


def play_round(seed: int) -> None:
    """Run one case of each target."""
    for target in TARGETS:
        target(Random(seed))


if __name__ == "__main__":
    sys.exit(main("tests.fuzz.parsers", play_round, len(TARGETS)))

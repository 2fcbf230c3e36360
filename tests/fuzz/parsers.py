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
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from random import Random

import click
import msgspec

from stackd.agent.executor.process.device_rules import _program, device_rules
from stackd.agent.executor.volume_marks import inspect_folder
from stackd.agent.offline.saved_state import SavedState, load_state
from stackd.api.control.service import NameRequest
from stackd.api.rpc import codec
from stackd.base.errors import SpecErrors, StackdError
from stackd.base.records import encode
from stackd.base.time import SECOND, Instant
from stackd.cli.commands.tasks.port_forward import _parse_ports
from stackd.cli.core.spellings import canonical
from stackd.cli.guesses.suggestions import hint_for
from stackd.cli.main import cli
from stackd.content.tar_copy import InvalidArchive, unpack
from stackd.content.uploads import check_upload, pack_upload
from stackd.docker_api.spec_format import as_swarm_stores, with_defaults
from stackd.docker_api.spec_from_json import decode_json_object, parse_service_spec
from stackd.engine.state.values.data_identity import DataIdentity
from stackd.gitops.settings.file import read_settings
from stackd.http.messages import HttpError
from stackd.images.archive import open_archive
from stackd.images.model import Platform
from stackd.net.dns.message import InvalidQuery, build_response, parse_query
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.spec.stack import ContainerSpec, NetworkSpec
from stackd.spec.syntax.cron import UTC_ZONE, next_after, parse_schedule
from stackd.spec.syntax.shorthand import cgroup_rule
from stackd.spec.templating import check_setting
from stackd.takeover.swarm import import_stacks
from stackd.takeover.swarm_types import Swarm, decode_response
from tests.fuzz import credentials, proxy_labels, repositories
from tests.fuzz.runner import folder_with, main, refusing
from tests.fuzz.values import odd_bytes, odd_json, odd_source, odd_syntax, odd_text
from tests.support.builders.dns import a_query
from tests.unit.docker_api.spec_json_support import VIEW, WEB, shown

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
_COMMANDS = (
    "compose -f a.yaml up -d --scale web=2",
    "-o json get pods -n shop",
    "scale deployment/web --replicas=3",
    "rollout undo deploy/web",
    "set image deployment/web web=web:2",
    "help stack deploy -c a.yaml shop",
)
_SETTINGS = {
    "prune_limit": 2,
    "notify": ["hook1"],
    "windows": [{"days": "mon-fri", "from": "09:00", "to": "17:00", "time_zone": "Etc/GMT+1"}],
    "folders": {"a1": {"approval": "manual"}},
    "commit_status": {"token": "token1"},
}


@refusing(InvalidQuery)
def dns(random: Random) -> None:
    data = odd_bytes(random, a_query("web.example.test"))
    build_response(data, parse_query(data))


@refusing(StackdError)
def cron(random: Random) -> None:
    schedule = parse_schedule(odd_text(random, random.choice(("*/5 1-3 1,15 * mon", "0 3/2 29 2 0-7"))))
    next_after(schedule, UTC_ZONE, Instant(1_800_000_000 * SECOND))


@refusing(StackdError)
def template(random: Random) -> None:
    text = random.choice(_TEMPLATES)
    check_setting(odd_syntax(random, text))


@refusing(SpecErrors)
def settings(random: Random) -> None:
    read_settings(json.dumps(odd_json(random, _SETTINGS)).encode())


@refusing(StackdError)
def sops(random: Random) -> None:
    name = random.choice(list(_PLAINTEXTS))
    data, key = _encrypted(name)
    if random.random() < 0.2:
        data = re.sub(rb"type:\w+", b"type:" + random.choice((b"bool", b"int", b"float", b"time", b"x")), data)
    else:
        data = odd_source(random, data)
    EncryptedFile(data, name).open(key)


@cache
def _encrypted(name: str) -> tuple[bytes, bytes]:
    identity = age.new_identity()
    data = encrypt(_PLAINTEXTS[name], name, [age.recipient_of(identity)], "2026-01-01T00:00:00Z")
    key = EncryptedFile(data, name).data_key([identity])
    assert key is not None
    return data, key


@refusing(StackdError)
def image_archive(random: Random) -> None:
    layer = _tar({"file": b"1"})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    documents = {
        "manifest.json": [{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["layer.tar"]}],
        "config.json": {"os": "linux", "architecture": "amd64", "config": {"Env": ["A=1"]}, "rootfs": rootfs},
    }
    data = _tar({"layer.tar": layer} | {name: json.dumps(one).encode() for name, one in odd_json(random, documents).items()})
    file = io.BufferedReader(io.BytesIO(odd_bytes(random, data) if random.random() < 0.3 else data))
    with tempfile.TemporaryDirectory() as scratch, open_archive(file, Path(scratch)) as archive:
        list(archive.names())
        list(archive.images(Platform(os="linux", architecture="amd64")))


@refusing(InvalidArchive, OSError, tarfile.TarError)
def copied_archive(random: Random) -> None:
    file, names = io.BytesIO(), ("", ".", "a", "a/b", "./a/", "c")
    with tarfile.open(fileobj=file, mode="w") as archive:
        for _ in range(3):
            entry = tarfile.TarInfo(random.choice(names))
            entry.type = random.choice((tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.LNKTYPE, tarfile.SYMTYPE))
            entry.linkname, entry.mode = random.choice(names), 0o700
            archive.addfile(entry, io.BytesIO())
    with tempfile.TemporaryDirectory() as folder:
        unpack(io.BytesIO(file.getvalue()), folder)


@refusing(StackdError)
def uploaded_archive(random):
    file = io.BytesIO()
    with folder_with({"a1/" + "é" * 60: b"1"}) as folder:
        pack_upload(folder, "shop", file)
    data, at = file.getvalue(), 512 * random.randrange(8)
    data = data[:at] + odd_bytes(random, data[at : at + 32]).ljust(32) + data[at + 32 :]  # a name or a PAX record
    with folder_with({"upload": data}) as folder:
        check_upload(folder / "upload", "shop")


@refusing()
def volume_mark(random):
    mark = msgspec.json.encode(DataIdentity(lineage="a1" * 9, generation=2))
    with folder_with({"data/file": b"", "stackd-identity": odd_source(random, mark)}) as folder:
        encode(inspect_folder("data", folder / "data"))


@refusing()
def offline_state(random):
    state = SavedState(boot="a1" * 16, networks=(NetworkSpec(name="shop_default"),))
    with folder_with({"state": odd_bytes(random, encode(state))}) as folder:
        load_state(folder / "state")


@refusing(StackdError)
def rpc_message(random):
    codec.decode(odd_bytes(random, codec.encode(NameRequest(name="shop_web" * 4))), NameRequest)


@refusing(StackdError)
def device_rule(random):
    rule = cgroup_rule(odd_syntax(random, "c 189:1 rmw"))
    list(_program(device_rules(ContainerSpec(image="a", device_cgroup_rules=(rule,)))))


def swarm_service(random):
    """Check that an accepted service spec can be sent back as it is returned."""
    try:
        parsed = parse_service_spec(VIEW, decode_json_object(json.dumps(odd_json(random, WEB)).encode()))
    except HttpError, StackdError:
        return False
    returned = as_swarm_stores(shown(parsed), parsed.sent)
    assert parse_service_spec(VIEW, with_defaults(returned)).spec == parsed.spec
    return True


@refusing(StackdError)
def swarm_import(random):
    list(import_stacks(decode_response({"services": [{"ID": "1", "Spec": odd_json(random, WEB)}]}, Swarm)))


@refusing(click.UsageError)
def foreign_command(random):
    """Look for the command that a line in another tool's style stands for. Nothing is run."""
    words = random.choice(_COMMANDS).split()
    at = random.randrange(len(words))
    words[at : at + 1] = random.choice(([], [odd_syntax(random, words[at])], random.sample(words, 2)))
    hint_for(cli, canonical(cli, words))


@refusing(click.UsageError)
def forwarded_ports(random):
    _parse_ports(odd_syntax(random, "8080:80"))


def _tar(files: Mapping[str, bytes]) -> bytes:
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return file.getvalue()


TARGETS = (
    *(dns, cron, template, settings, sops, image_archive, copied_archive, uploaded_archive, volume_mark, offline_state),
    *(rpc_message, device_rule, swarm_service, swarm_import, foreign_command, forwarded_ports),
    *credentials.TARGETS,
    *proxy_labels.TARGETS,
)
SLOW_TARGETS = repositories.TARGETS
_ROUND = TARGETS * 4 + SLOW_TARGETS


def play_round(seed: int) -> None:
    """Run one case of each slow target, and several of the others."""
    for number, target in enumerate(_ROUND):
        target(Random(f"{seed}/{number}"))


if __name__ == "__main__":
    sys.exit(main("tests.fuzz.parsers", play_round, len(_ROUND)))

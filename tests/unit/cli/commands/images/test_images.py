"""Tests of the `stackd image` commands: their requests and their output."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

import msgspec
import pytest

from stackd.api.content import SEND_CONTENT, ContentArrived, SendContentRequest
from stackd.api.control.images import PUSH_IMAGES, PushedImages, PushedImageView, PushImagesRequest
from stackd.api.local_images import (
    LIST_IMAGES,
    LOAD_IMAGE,
    PRUNE_IMAGES,
    REMOVE_IMAGE,
    SAVE_IMAGE,
    ImageProgress,
    Images,
    ImageView,
    LoadImageRequest,
    PrunedImages,
    PruneImagesRequest,
    RemoveImageRequest,
)
from tests.support.fakes.cli_runner import CliRunner

WEB = ImageView(
    name="shop/web:1.4",
    id="4f5e6d7c8b9a" + "0" * 52,
    platform="linux/amd64",
    size_bytes=5 << 20,
    used_by=("shop_web.1", "shop_web.2"),
    used_at="2026-05-01T11:55:00.000Z",
)


def test_image_ls_shows_the_tasks_that_use_each_image(stackd: CliRunner) -> None:
    stackd.control.handlers[LIST_IMAGES] = lambda _: Images(items=(WEB,))
    assert stackd("image", "ls").out == (
        "NAME           ID             PLATFORM      SIZE   LAST USED       USED BY\n"
        "shop/web:1.4   4f5e6d7c8b9a   linux/amd64   5MiB   5 minutes ago   shop_web.1, shop_web.2\n"
    )
    assert stackd("image", "ls", "-o", "name").out == "shop/web:1.4\n"
    stackd.control.handlers[LIST_IMAGES] = lambda _: Images(items=(msgspec.structs.replace(WEB, ended=("shop_web.1",)),))
    assert stackd("image", "ls").out.endswith("shop_web.1, shop_web.2, 1 ended task\n")
    assert json.loads(stackd("image", "ls", "-o", "json").out)["items"][0]["size_bytes"] == 5 << 20


def test_image_load_passes_the_open_archive_to_the_daemon(stackd: CliRunner, tmp_path: Path) -> None:
    archive = tmp_path / "web.tar"
    archive.write_bytes(b"an archive")
    read = []

    def load(asked: LoadImageRequest) -> list[ImageProgress]:
        read.append((Path(asked.file).read_bytes(), asked.name))
        return [ImageProgress(message="layer 1 of 1"), ImageProgress(image=WEB)]

    stackd.control.handlers[LOAD_IMAGE] = load
    ended = stackd("image", "load", str(archive), "--name", "shop/web:1.4", "-o", "json")
    assert read == [(b"an archive", "shop/web:1.4")]
    assert [one["name"] for one in json.loads(ended.out)["items"]] == ["shop/web:1.4"]
    assert stackd("image", "load", str(tmp_path / "missing")).code == 64


def test_image_rm_and_prune_print_the_removed_images(stackd: CliRunner) -> None:
    stackd.control.handlers[REMOVE_IMAGE] = lambda _: WEB
    stackd.control.handlers[PRUNE_IMAGES] = lambda _: PrunedImages(images=("shop/web:1.3",), freed_bytes=1 << 20)
    assert stackd("image", "rm", "4f5e6d").out == "shop/web:1.4\n"
    ended = stackd("image", "prune", "--all")
    assert (ended.out, ended.err) == ("shop/web:1.3\n", "1 image removed, 1MiB freed\n")
    assert stackd.control.requests == [RemoveImageRequest(image="4f5e6d"), PruneImagesRequest(loaded=True)]
    unused = msgspec.structs.replace(WEB, used_by=(), loaded=True)
    stackd.control.handlers[LIST_IMAGES] = lambda _: Images(items=(unused, msgspec.structs.replace(unused, ended=("x",)), WEB))
    assert stackd("image", "prune").err.endswith("loaded from archives: shop/web:1.4. Use --all to remove them.\n")


@pytest.mark.parametrize("command", [("ls",), ("rm", "x"), ("prune",)])
def test_local_image_commands_reject_a_remote_daemon(stackd: CliRunner, command: tuple[str, ...]) -> None:
    assert stackd("image", *command, "--host", "tcp://10.0.0.1").code == 64


def test_image_push_resumes_a_partial_upload_in_chunks(stackd: CliRunner, tmp_path: Path) -> None:
    data = bytes(range(256)) * 10_000  # two and a half chunks
    (tmp_path / "web.tar").write_bytes(data)
    arrived = bytearray(data[:1000])

    def take(piece: SendContentRequest) -> ContentArrived:
        if piece.offset == len(arrived):
            arrived.extend(piece.data)
        return ContentArrived(arrived_bytes=len(arrived))

    pushed = PushedImageView(name="shop/web:1.4", size_bytes=len(data), pushed_at="2026-05-01T11:55:00.000Z")
    stackd.control.handlers |= {SEND_CONTENT: take, PUSH_IMAGES: lambda _: PushedImages(items=(pushed,))}
    done = stackd("image", "push", "--file", str(tmp_path / "web.tar"))
    assert " ".join(done.out.split()) == "NAME COMMIT USE SIZE PUSHED shop/web:1.4 2.441MiB 5 minutes ago", done.err
    assert arrived == data
    assert stackd.control.requests[-1] == PushImagesRequest(content=hashlib.sha256(data).hexdigest())
    assert stackd("image", "push").code == 64


@pytest.mark.parametrize(
    ("from_cluster", "docker", "source"),
    [(True, "printf docker", b"docker"), (True, "exit 1", b"node"), (False, "printf docker", b"node")],
)
def test_image_push_prefers_a_build_in_docker_only_to_the_copy_of_an_earlier_push(
    stackd, tmp_path, from_cluster, docker, source
):
    def save(request):
        Path(request.file).write_bytes(b"node")
        return []

    (tmp_path / "docker").write_text(f"#!/bin/sh\n{docker}\n")
    (tmp_path / "docker").chmod(0o755)
    stackd.environment["PATH"] = str(tmp_path)
    stackd.control.handlers |= {
        LIST_IMAGES: lambda _: Images(items=(msgspec.structs.replace(WEB, from_cluster=from_cluster),)),
        SAVE_IMAGE: save,
        SEND_CONTENT: lambda piece: ContentArrived(arrived_bytes=piece.size_bytes),
        PUSH_IMAGES: lambda _: PushedImages(items=()),
    }
    done = stackd("image", "push", WEB.name)
    assert stackd.control.requests[-1].content == hashlib.sha256(source).hexdigest()
    assert ("warning" in done.err) == (docker == "exit 1")

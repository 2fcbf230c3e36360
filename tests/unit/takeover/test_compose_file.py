"""Tests of relocating a Compose file: comments are kept, and only location-dependent values change."""

from __future__ import annotations

import pytest

from stackd.spec.files import DictFiles
from stackd.spec.load import load_document
from stackd.spec.load_context import LoadContext
from stackd.takeover.compose_file import RelocationError, relocate_compose_file

FILE = """\
name: shop
services:
  web:   # the front
    image: "nginx:${TAG:-1}"
    volumes:
      - ./html:/usr/share/nginx/html:ro   # pages
      - "../shared/./x:/x"
      - {type: bind, source: ./conf, target: /conf}
      - data:/data
      - /etc/hosts:/hosts
volumes: {data: }
"""

MOVED = """\
# `docker stack deploy` rejects this key, so the directory name is used: name: shop
services:
  web:   # the front
    image: "nginx:${TAG:-1}"
    volumes:
      - /srv/shop/html:/usr/share/nginx/html:ro   # pages
      - "/srv/shared/x:/x"
      - {type: bind, source: /srv/shop/conf, target: /conf}
      - data:/data
      - /etc/hosts:/hosts
volumes: {data: }
"""


def move(text: str, directory: str = "/srv/shop", **environment: str) -> tuple[str, list[str]]:
    around = LoadContext("compose.yaml", "shop", DictFiles({}, directory=directory), environment)
    moved_text, notes = relocate_compose_file(text, load_document(text.encode(), around), "shop")
    return moved_text, [note.subject for note in notes]


def test_moving_a_compose_file_makes_bind_mount_paths_absolute_and_keeps_everything_else() -> None:
    text, notes = move(FILE)
    assert text == MOVED
    assert notes == ["bind /srv/shop/html", "bind /srv/shared/x", "bind /srv/shop/conf", "bind /etc/hosts"]


def test_moving_a_compose_file_fails_if_a_relative_bind_mount_path_comes_from_a_variable() -> None:
    with pytest.raises(RelocationError, match=r"\./data on line 1"):
        move("services: {web: {image: a, volumes: ['${DATA}:/data']}}", DATA="./data")


def test_moving_a_compose_file_fails_if_a_rewritten_path_would_need_quoting() -> None:
    with pytest.raises(RelocationError, match=r"cannot make the path .* absolute"):
        move(FILE, directory="/srv/my: shop #1")

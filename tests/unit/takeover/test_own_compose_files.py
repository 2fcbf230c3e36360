"""Compose's own file moves to another folder with its comments; only what depends on its place changes."""

from __future__ import annotations

import pytest

from stackd.spec.files import DictFiles
from stackd.spec.load import load_document
from stackd.spec.surroundings import Surroundings
from stackd.takeover.ownfile import FixedError, moved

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
# The folder gives the name, as `docker stack deploy` wants it: name: shop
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
    around = Surroundings("compose.yaml", "shop", DictFiles({}, directory=directory), environment)
    moved_text, notes = moved(text, load_document(text.encode(), around), "shop")
    return moved_text, [note.subject for note in notes]


def test_relative_folders_get_their_full_path_and_all_else_stays() -> None:
    text, notes = move(FILE)
    assert text == MOVED
    assert notes == ["bind /srv/shop/html", "bind /srv/shared/x", "bind /srv/shop/conf", "bind /etc/hosts"]


def test_a_folder_that_a_variable_names_cannot_be_moved() -> None:
    with pytest.raises(FixedError, match=r"\./data in line 1"):
        move("services: {web: {image: a, volumes: ['${DATA}:/data']}}", DATA="./data")


def test_a_path_that_would_need_quotes_cannot_be_moved() -> None:
    with pytest.raises(FixedError, match="can't be made a full one"):
        move(FILE, directory="/srv/my: shop #1")

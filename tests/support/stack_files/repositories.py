"""Small repositories with the layouts that people's Compose repositories have, and the stacks that each one means."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.builders.sources import Repository, write

APP = "image: sample, command: [sleep, '1000'], stop_grace_period: 1s, x-stackd: {executor: auto}"
STACK = f"services:\n  app: {{{APP}}}\n"


def stack(settings: str, rest: str = "") -> str:
    return f"services:\n  app: {{{APP}, {settings}}}\n{rest}"


@dataclass(frozen=True)
class Layout:
    """A repository's files and symlinks. `stacks` are its stacks with the settings that `stackd import repo` writes, and
    `needs_settings` says that a new source doesn't find them without those.
    """

    files: dict[str, str]
    stacks: tuple[str, ...]
    links: dict[str, str] = field(default_factory=dict)
    needs_settings: bool = False

    def create(self, path: Path) -> Repository:
        repository = Repository(path)
        write(path, self.files)
        for link, target in self.links.items():
            (path / link).parent.mkdir(parents=True, exist_ok=True)
            os.symlink(target, path / link)
        repository.commit({})
        return repository


LAYOUTS = {
    "named-files": Layout(
        {"apps/wiki.compose.yaml": STACK, "apps/feed.compose.yml": STACK, "chat.stack.yaml": STACK}, ("chat", "feed", "wiki")
    ),
    "other-tools": Layout(
        {
            "mkdocs.yml": "site_name: Home\nemoji: !!python/name:material.emoji ''\n",
            "playbook.yaml": "- hosts: all\n",
            "homer.yml": "services:\n  - name: Apps\n",
            "pod.yaml": "apiVersion: v1\nkind: Pod\n---\napiVersion: v1\nspec: {image: x}\n",
            "Photo.Album/compose.yaml": STACK,
        },
        ("photoalbum",),
    ),
    "extended-base": Layout(
        {
            "common.yaml": f"services:\n  base: {{{APP}}}\n",
            "defaults/compose.yaml": "services:\n  small: {mem_limit: 64m}\n",
            "mail/compose.yaml": "services:\n  app: {extends: {file: ../common.yaml, service: base}}\n",
            "news/compose.yaml": stack("extends: {file: ../defaults/compose.yaml, service: small}"),
        },
        ("mail", "news"),
    ),
    "included-parts": Layout(
        {
            "site/compose.yaml": "include: [web/compose.yaml, db/compose.yaml]\n",
            "site/web/compose.yaml": stack("extra_hosts: {nas: [192.0.2.1, 192.0.2.2]}"),
            "site/db/compose.yaml": STACK.replace("app:", "db:"),
        },
        ("site",),
    ),
    "staging-includes-production": Layout(
        {
            "shop/stack.yaml": STACK,
            "staging/stack.yaml": "include: [{path: [../shop/stack.yaml, override.yaml]}]\n",
            "staging/override.yaml": "services: {app: {environment: {STAGE: '1'}}}\n",
        },
        ("shop", "staging"),
    ),
    "fixtures": Layout(
        {
            "blog/compose.yaml": STACK,
            "tests/smoke/compose.yaml": STACK,
            "examples/docker-compose.yml": "services: {app: {build: .}}\n",
        },
        ("blog",),
    ),
    "linked-template": Layout({"_site/stack.yaml": STACK}, ("eu", "us"), {"prod/eu": "../_site", "prod/us": "../_site"}),
    "version-2": Layout(
        {
            "notes/docker-compose.yml": "version: '2.3'\n"
            + stack("mem_limit: 64m, cpus: 0.5, container_name: my-notes, volumes: [./data:/data]"),
            "notes/data/welcome.txt": "hello\n",
        },
        ("notes",),
    ),
    "compose-syntax": Layout(
        {
            "vault/compose.yaml": stack("env_file: app.env, restart: always"),
            "vault/compose.override.yaml": "services: {app: {environment: {MODE: local}}}\n",
            "vault/docker-compose.yml": "services: {old: {image: old}}\n",
            "vault/app.env": 'export URL="postgres://db/app"  # the database\n',
        },
        ("vault",),
        needs_settings=True,
    ),
    "several-hosts": Layout(
        {
            "east/proxy/compose.yaml": STACK,
            "west/proxy/compose.yaml": STACK,
            "stacks/metrics.yml": STACK,
            "stacks/rules.yml": "groups: []\n",
        },
        ("east-proxy", "metrics", "west-proxy"),
        needs_settings=True,
    ),
}

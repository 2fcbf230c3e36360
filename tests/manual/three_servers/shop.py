"""A launched shop, with its owner's laptop, object storage and a visitor."""

import itertools
import time
from contextlib import closing, contextmanager
from pathlib import Path

import yaml

from tests.integration.backup.backup_servers_support import s3_server
from tests.manual.pages import ROOT, shows
from tests.manual.three_servers.servers import Servers
from tests.released.untidy.servers import images
from tests.released.untidy.visitor import Visitor
from tests.support.builders.sources import write
from tests.support.hosts.laptop import laptop_with_servers

REQUEST_SECONDS = 5
"""A request that takes longer has failed."""

BUCKET_PROGRAM = Path(__file__).with_name("bucket_program.py").read_text()

_COMPOSE = """
services:
  web:
    build: .
    env_file: .env
    ports: ["8000:8000"]
    volumes: ["uploads:/uploads"]
    depends_on: [db]
  db:
    image: postgres:15.1
    environment: {POSTGRES_PASSWORD: shop}
    volumes: ["data:/var/lib/postgresql/data"]
volumes: {uploads: {}, data: {}}
"""
_FILES = {
    "compose.yaml": _COMPOSE,
    "Dockerfile": "FROM shop-base:1\nCOPY *.py /app/\n",
    "app.py": "from shop import application\n",
    "shop.py": (ROOT / "tests/released/untidy/program.py").read_text(),
    "settings.py": "LOAD_SECONDS = 1\nIS_BROKEN = False\nCODE = 0\n",
    ".env.example": "GREETING=\n",
}
_ACCESS_KEY = "AWS_ACCESS_KEY_ID=some-id\nAWS_SECRET_ACCESS_KEY=some-key\n"
_RCLONE = "[store]\ntype = s3\nprovider = Rclone\naccess_key_id = some-id\nsecret_access_key = some-key\n"


class Shop:
    """`times` has what was measured: a description, the seconds, and their limit."""

    def __init__(self, laptop, servers, storage):
        self.laptop = laptop
        self.servers = servers
        self.visitor = Visitor(laptop.cluster[-1].host_of, laptop.addresses[0], "https://shop.test")
        self.times = []
        self._versions = itertools.count(1)
        self._words = {
            "203.0.113.8": laptop.addresses[1],
            "203.0.113.9": laptop.addresses[2],
            "https://s3.example.org": storage,
        }

    def follow(self, block, *numbers, **words):
        """Type a block's commands on the laptop, and check the output that it shows."""
        for command, sample in block.commands(*numbers):
            for example, real in (self._words | words).items():
                command = command.replace(example, real)
            assert shows(sample, self.laptop.run(command)), f"the page shows:\n{sample}"

    @contextmanager
    def editing_overlay(self):
        path = self.laptop.folder / "compose.stackd.yaml"
        overlay = yaml.safe_load(path.read_text())
        yield overlay
        path.write_text(yaml.safe_dump(overlay))

    def add_keys(self, block):
        with self.editing_overlay() as overlay:
            _merge(overlay, block.yaml)

    def push(self):
        """Push new code, and wait until the visitor sees no other version. No stackd command is involved."""
        version = next(self._versions)
        self.laptop.run(f"echo 'CODE = {version}' >>settings.py && git commit -qam 'Version {version}' && git push -q")
        self.servers.until(lambda: all(self.visitor.sees(f"code {version}") for _ in range(20)), "the push is live")

    def record(self, what, seconds, limit):
        print(f"{time.strftime('%X')} {what}: {seconds:.1f} s", flush=True)
        self.times.append((what, seconds, limit))


def _merge(target, keys):
    for key, value in keys.items():
        if isinstance(value, dict):
            _merge(target.setdefault(key, {}), value)
        else:
            target[key] = value


@contextmanager
def unlaunched_shop(home):
    """Provide a pushed repository and three idle servers. No registry is reachable, so each has the base images."""
    for bucket in ("uploads", "backups"):
        (home / "s3" / bucket).mkdir(parents=True)
    with (
        laptop_with_servers(home, 3) as laptop,
        s3_server(home / "s3", laptop.where, laptop.addresses[-1]) as (_, location),
        closing(Servers(laptop.cluster)) as servers,
    ):
        base, _, postgres, *_ = images()
        for node in servers.nodes:
            node.load_image(base)
            node.load_image(postgres)
        storage = location.removeprefix("s3:").removesuffix("/bucket/shop")
        own_files = {
            "live.env": "GREETING=hello\n",
            "bucket.env": f"BUCKET_URL={storage}/uploads\n{_ACCESS_KEY}",
            "offsite.env": f"RESTIC_PASSWORD=some-password\n{_ACCESS_KEY}",
            ".config/rclone/rclone.conf": f"{_RCLONE}endpoint = {storage}\n",
        }
        write(home, own_files)
        laptop.create_repository("shop", _FILES)
        yield Shop(laptop, servers, storage)

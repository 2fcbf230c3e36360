"""The quickstart's shop after a real `stackd launch`, for the pages whose recipes edit its files. Its images are stand-ins."""

from contextlib import contextmanager

from ruamel.yaml import YAML

from tests.manual.pages import Page
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import clone, push
from tests.support.hosts.build_client import build_client

SHOP_URL = "https://git.example.org/you/shop.git"
NEEDS = ("git", "docker", "haproxy")


def clone_shop(user):
    """Enter ~/ops, the clone of an empty repository that takes the place of `SHOP_URL`."""
    clone(user)
    user.words[SHOP_URL] = user.home / "git/ops.git"


def _merge(target, additions):
    for key, value in additions.items():
        if isinstance(target.get(key), dict):
            _merge(target[key], value)
        elif isinstance(target.get(key), list):
            target[key] += value
        else:
            target[key] = value


def add_keys(user, name, additions):
    """Add keys and list items to a YAML file of the checkout, as a reader does with an excerpt."""
    path = user.home / "ops" / name
    yaml = YAML()
    content = yaml.load(path)
    _merge(content, additions)
    yaml.dump(content, path)


def deploy(user):
    push(user)
    return user.type("stackd sync shop --wait")


def set_editor(user, text):
    """Make the reader's editor replace a file's content with a text."""
    user.type(f"export EDITOR='cp {user.write('typed', text)}'")


@contextmanager
def launched_shop(home):
    """Provide a reader in the checkout of the shop, which serves its file `page` at https://shop.localhost."""
    docker_client = build_client(home)
    with reader_of(home, docker=True, environment=docker_client) as user:
        user.image("base:1", serving("$(cat /app/page)"))
        user.image("postgres:15")
        clone_shop(user)
        user.words |= {f"{name}.example.org": f"{name}.localhost" for name in ("shop", "staging", "preview")}
        user.words[" --token-file ~/token"] = ""
        client = docker_client["DOCKER_CONFIG"]
        user.type(f"export DOCKER_HOST={user.manager.engine.url} DOCKER_CONFIG={client} PATH={client}:$PATH")
        user.write("ops/compose.yaml", Page("getting-started/quickstart.md")["The application"])
        user.write("ops/Dockerfile", "FROM base:1\nWORKDIR /app\nCOPY . .\n")
        user.write("ops/page", "first")
        user.write("ops/.gitignore", ".env\n")
        user.write("ops/.env", "DB_PASSWORD=of-the-laptop\n")
        user.write("live.env", "DB_PASSWORD=of-production\n")
        push(user)
        user.type("stackd launch --yes --name shop --domain shop.localhost --env-file ~/live.env --answer web.keep:/app=none")
        yield user

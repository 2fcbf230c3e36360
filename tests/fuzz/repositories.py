"""Fuzz targets for the files of a repository: the cluster file, Compose projects and their settings."""

import json
from functools import partial

from ruamel.yaml import YAML

from stackd.base.errors import StackdError
from stackd.cli.checkout import DigestOnlyStore, dotenv_variables
from stackd.cli.image_edit.edit import ImageRequest, prepare_edit
from stackd.gitops.conflicts.environment_claims import claims_in
from stackd.gitops.onboarding.checkout_differences import with_differences
from stackd.gitops.onboarding.proposed_settings import propose_settings
from stackd.gitops.onboarding.stack_needs import needs_of_stacks, subnets_for
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.partial import load_valid_settings
from stackd.gitops.trees.mount_packing import MountPacker
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.files import DictFiles
from tests.fuzz.runner import INTERNAL_CODES, folder_with, refusing
from tests.fuzz.values import odd_json, odd_source, odd_syntax
from tests.support.builders.managed_cluster import play_managed
from tests.support.builders.planned_source import text_tree
from tests.support.state_checks import check_state
from tests.unit.manager.sources.cluster_file.cluster_file_support import EVERYTHING, FILES

_CLUSTER = YAML(typ="safe").load(EVERYTHING)
_SETTINGS = {
    "dialect": "compose",
    "overrides": "merge",
    "exclude": ["old1/**"],
    "environments": {"qa1": {"approval": "manual"}},
    "stacks": {"mail": {"only": ["qa1"]}},
}
_WEB = {
    "image": "web:${TAG:-1}",
    "restart": "on-failure:3",
    "container_name": "web1",
    "env_file": [{"path": "web.env", "required": False}],
    "ports": ["127.0.0.1:8080:80"],
    "volumes": ["./data:/data:Z", "/srv/a1:/a:ro,z"],
    "networks": {"edge": {"ipv4_address": "10.9.0.5", "aliases": ["a1"]}},
    "x-stackd": {"route": "a1.test:80"},
}
_COMPOSE = {
    "name": "shop",
    "services": {"web": _WEB, "side": {"image": "side:1", "network_mode": "service:web", "depends_on": ["web"]}},
    "networks": {"edge": {"external": True}},
}
_PROJECT = {
    "shop/compose.yaml": json.dumps(_COMPOSE),
    "shop/compose.override.yaml": "services: {side: {environment: [B=1], ports: !reset []}}",
    "shop/.env": 'export TAG="1"\nCOMPOSE_PROFILES=a1\nCOMPOSE_PROJECT_NAME=shop\n',
    "shop/web.env": "A='1' # note\nB=\"${A:-2}\\n\"\n",
    "shop/data/seed": "1",
}


def _odd_files(random, files, main, document):
    """Return `files` with odd values in the `document` of the file `main`, or with one damaged file."""
    if random.random() < 0.6:
        return files | {main: json.dumps(odd_json(random, document))}
    name = random.choice(list(files))
    return files | {name: odd_syntax(random, files[name])}


@refusing(StackdError)
def cluster_file_syntax(random):
    files = {name: text.encode() for name, text in FILES.items()}
    read_cluster_file(DictFiles(files | {CLUSTER_FILE: odd_source(random, EVERYTHING.encode())}))


def cluster_file(random):
    """Deploy a cluster file, and export the cluster if it was accepted."""
    files = _odd_files(random, FILES | {CLUSTER_FILE: EVERYTHING}, CLUSTER_FILE, _CLUSTER)

    async def deploy(cluster):
        before = cluster.entries()
        try:
            await cluster.declare(files=files)
        except StackdError as error:
            if error.code in INTERNAL_CODES or cluster.entries() != before:
                raise
            return False
        assert check_state(cluster.view) == []
        read_cluster_file(text_tree(await cluster.export()).files(""))
        return True

    return play_managed(deploy)


@refusing()
def partly_valid_settings(random):
    files = _odd_files(random, {".stackd.yaml": json.dumps(_SETTINGS)}, ".stackd.yaml", _SETTINGS)
    load_valid_settings(text_tree(files).files(""))


def compose_repository(random):
    """Read a checkout as `stackd import repo` does, which reports errors and raises none."""
    files = _odd_files(random, _PROJECT, "shop/compose.yaml", _COMPOSE)
    with folder_with({name: text.encode() for name, text in files.items()}) as folder:
        tree = text_tree(files, MountPacker(DigestOnlyStore()))
        settings = propose_settings(tree, "ops", partial(dotenv_variables, folder)).settings
        found = StackReader({}, settings=settings).read(tree, "ops")
        stacks = with_differences(folder, tree, found.files, needs_of_stacks(found.files, tree, settings, {}))
    list(subnets_for(stacks, "edge"))
    list(claims_in(found.stacks))
    return any(not one.errors for one in stacks)


@refusing(StackdError)
def image_edit(random):
    image = random.choice((b"web:1", b'&a "web:${TAG:-1}"', b">-\n      web:$TAG"))
    texts = {"shop/stack.yaml": b"services:\n  web:\n    image: %s\n" % image, "shop/.env": b"TAG='1'\n", "image": b"web:2"}
    name = random.choice(list(texts))
    texts[name] = odd_source(random, texts[name])
    wanted = texts.pop("image").decode(errors="replace")
    with folder_with(texts) as folder:
        prepare_edit(ImageRequest((str(folder / "shop"),), wanted))


TARGETS = (cluster_file_syntax, cluster_file, partly_valid_settings, compose_repository, image_edit)

"""`stackd validate --git` accepts a repository exactly if a new cluster deploys it, given rights and external objects."""

import json
from collections import Counter
from random import Random

import pytest

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import CreateNetwork, UpdateCluster
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.stack import NetworkSpec
from tests.fuzz.values import odd_json
from tests.support.builders.managed_cluster import STACK_KEY, play_managed, sealed
from tests.support.builders.sources import write
from tests.unit.cli.conftest import stackd  # noqa: F401

pytestmark = pytest.mark.slow

SERVICE = {
    "depends_on": [["db"], ["databse"], {"db": {"condition": "service_completed_successfully"}}],
    "ports": [["80:80"], ["81:80"], [{"target": 80, "published": 80, "mode": "host"}]],
    "deploy": [{"endpoint_mode": "dnsrr"}, {"mode": "global"}, {"mode": "replicated-job"}, {"replicas": 2}],
    "x-stackd": [{"route": "a.test:80"}, {"route": "b.test:80"}, {"run": "manual"}, {"update": {"canary": True}}],
    "volumes": [["/srv/a:/a"], ["./data:/a"], ["/var/run/docker.sock:/var/run/docker.sock"]],
    "network_mode": ["host", "service:db"],
    "pid": ["host", "service:db"],
    "secrets": [["word"]],
}
NETWORKS = [
    {"name": "edge"},
    {"name": "ingress"},
    {"name": "outside", "external": True},
    {"driver_opts": {"encrypted": "true"}},
    {"ipam": {"config": [{"subnet": "10.9.0.0/24"}, {"subnet": "10.9.0.0/25"}]}},
]
SECRETS = [{"file": "word.enc"}, {"file": "word.enc", "name": "word"}, {"file": "word.enc#none"}]
SETTINGS = {"dialect": ["compose"], "env_file": ["compose"], "stacks": [{"both": {"files": ["a.yaml", "b.yaml"]}}]}
CLUSTER_SETTINGS = {
    "dashboard": ["a.test", "*.test"],
    "history": [7, 700],
    "ingress": [{"trusted_proxies": ["192.0.2.0/24"]}, {"trusted_proxies": ["192.0.2.0/42"]}],
}
CLUSTER = {
    "networks": [{"edge": {}}, {"lan": {"pools": [{"gateway": "10.9.0.1"}]}}],
    "users": [{"ci": {"role": "deployer", "stacks": ["a"]}}, {"ci": {"role": "admin", "stacks": ["a"]}}],
    "sources": [{"ops": {"interval": "1m"}}, {"ops": {"signers": "./signers"}}, {"ops": {"after": "ops"}}],
}
FILES = {"key.enc": sealed(STACK_KEY), "word.enc": sealed("word", STACK_KEY), "data/seed": "1"}


def repository(random):
    def some(choices, share):
        return {key: random.choice(values) for key, values in choices.items() if random.random() < share}

    def stack():
        web = {"image": "app:1", **some(SERVICE, 0.15)}
        return {
            "services": {"web": odd_json(random, web) if random.random() < 0.1 else web, "db": {"image": "app:1"}},
            "networks": some({"default": NETWORKS}, 0.25),
            "secrets": some({"word": SECRETS}, "secrets" in web),
        }

    cluster = {"settings": {"age_keys": "./key.enc", **some(CLUSTER_SETTINGS, 0.1)}, **some(CLUSTER, 0.1)}
    documents = {"a.yaml": stack(), "b.yaml": stack(), ".stackd.yaml": some(SETTINGS, 0.2), CLUSTER_FILE: cluster}
    return FILES | {path: json.dumps(document) for path, document in documents.items()}


def refusal_of(files):
    async def deploy(cluster):
        await cluster.run(UpdateCluster, allow=("host",))
        await cluster.run(CreateNetwork, spec=NetworkSpec(name="outside"))
        try:
            await cluster.declare(files=files)
        except StackdError as error:
            return error
        assert cluster.view.stacks
        return None

    return play_managed(deploy)


@pytest.mark.parametrize("seed", range(2))
def test_validate_and_a_new_cluster_agree(stackd, tmp_path, seed):  # noqa: F811
    random, verdicts = Random(seed), Counter()
    for number in range(30):
        write(folder := tmp_path / str(number), files := repository(random))
        done, refusal = stackd("validate", "--git", "-f", str(folder)), refusal_of(files)
        assert done.code == (refusal is not None), f"{folder}: {refusal}\n{done.out}{done.err}"
        verdicts[done.code] += 1
    assert min(verdicts[0], verdicts[1]) >= 5

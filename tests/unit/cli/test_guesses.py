"""Tests of the commands that people guess from Compose, docker and kubectl."""

import pytest

from stackd.api.control.service import APPLY, PLAN
from stackd.cli.core.spellings import canonical
from stackd.cli.guesses.suggestions import suggest
from stackd.cli.main import cli

GUESSES = {
    "-f compose.yaml -p shop up -d": "apply -f compose.yaml -d --project-name shop",
    "deploy -c stack.yaml shop": "apply -f stack.yaml --project-name shop",
    "deploy --compose-file stack.yaml shop": "apply -f stack.yaml --project-name shop",
    "deploy shop stack.yaml": "apply -f stack.yaml --project-name shop",
    "deploy shop --git ./shop.git --branch main": "source add shop --git ./shop.git --ref main",
    "-p shop down": "stack rm shop",
    "ls nodes": "node ls",
    "get pods -n shop -o wide": "ps shop -o wide",
    "get deploy web -o yaml": "service inspect web -o json",
    "get stacks --context prod": "stack ls --context prod",
    "describe node host1": "node inspect host1",
    "stack logs shop -f": "logs shop -f",
    "logs -n shop web --folow": "logs shop_web --follow",
    "secrets set KEY=value": "secret create KEY -",
    "env set KEY=value": "secret edit .env.enc",
    "env unset KEY": "secret edit .env.enc",
    "set env KEY=value": "secret edit .env.enc",
    "set env deploy/web KEY=value": "service update web --env-add KEY=value",
    "config:set KEY=value": "secret edit .env.enc",
    "config set KEY=value": "secret edit .env.enc",
    "exec web": "exec -it web sh",
    "exec -it -n shop web -- ls -l": "exec -i -t shop_web ls -l",
    "compose exec -T db psql": "exec -T db psql",
    "compose exec db psql": "exec -i db psql",
    "compose exec -d db job": "exec -d db job",
    "docker compose run --rm db psql": "run --rm -i db psql",
    "docker exec db ls": "exec db ls",
    "exec --stdin db -- psql": "exec --interactive db psql",
    "docker -c prod stack rm shop": "stack rm shop --context prod",
    "compose --project-directory app up": "apply -f . --project-directory app",
    "compose down --rmi all": "stack rm NAME",
    "compose build": "apply --build --help",
    "compose pull": "image pull NAME",
    "container prune": "ps --all",
    "create -f stack.yaml": "apply -f stack.yaml",
    "scale deployment/web --replicas=3": "service scale web=3",
    "set image deployment/shop_web web=nginx:2": "service update shop_web --image nginx:2",
    "rollout restart deployment/web -n shop": "service restart shop_web",
    "wait --for=condition=ready deployment/web --timeout=60": "wait web --timeout 60s",
    "rollback --revision 3f2a91c0": "rollback 3f2a91c0",
    "sync ops --dry-run": "plan --source ops",
    "get pods,svc": "status",
    "node drain host1": "node update host1 --availability drain",
    "create secret generic db --from-file=p.txt": "secret create db p.txt",
    "create job --from=cronjob/report once": "run report",
    "config use-context prod": "context use prod",
    "diff -f stack.yaml": "plan -f stack.yaml",
    "repo add https://example.com/ops.git": "source add ops --git https://example.com/ops.git",
}


@pytest.mark.parametrize("typed", GUESSES)
def test_a_guess_names_the_command_that_works(typed):
    assert " ".join(suggest(cli, canonical(cli, typed.split()))[0].arguments) == GUESSES[typed]


def test_a_guess_runs_nothing_and_names_what_it_leaves_out(stackd):
    ended = stackd("delete", "stack", "shop", "--cascade")
    assert (ended.code, stackd.control.calls) == (64, [])
    assert "did you mean `stackd stack rm shop`? (without --cascade)" in ended.err


def test_a_guess_says_that_it_deploys_more_than_the_named_service(stackd):
    assert "did you mean `stackd apply -f .`? (without web)" in stackd("compose", "up", "web").err


@pytest.mark.parametrize(
    "typed",
    [
        "delete stack shop --dry-run",
        "compose up --no-start",
        "compose create",
        "compose kill -s HUP web",
        "exec --index 2 db psql",
        "service update --rollback web",
        "image prune --filter until=24h",
        "swarm init --force-new-cluster",
    ],
)
def test_no_command_is_suggested_that_would_do_something_else(typed):
    assert suggest(cli, canonical(cli, typed.split())) == []


@pytest.mark.parametrize(
    "typed",
    ["login -p hunter2 example.com", "create secret generic db --from-literal=p=hunter2", "nodes --context STKU-1-hunter2"],
)
def test_a_hint_repeats_no_secret(stackd, typed):
    error = stackd(*typed.split()).err
    assert "did you mean" in error
    assert "hunter2" not in error


@pytest.mark.parametrize(
    ("typed", "same"),
    [
        ("--version", "version"),
        ("help", "--help"),
        ("help service ls", "service ls --help"),
        ("--json service ls", "service ls -o json"),
        ("service -q ls", "service ls -o name"),
        ("--host=unix:///a -o json node ls", "node ls -o json"),
        ("user ls", "cluster ca users"),
    ],
)
def test_a_common_spelling_works(stackd, typed, same):
    ended = stackd(*typed.split())
    assert (ended.code, ended) == (0, stackd(*same.split()))


def test_the_arguments_of_a_program_are_left_alone():
    assert " ".join(canonical(cli, ["--context", "a", "exec", "web", "help", "--json"])) == "exec --context a web help --json"


def test_apply_takes_a_directory_and_a_dry_run_only_plans(stackd, tmp_path):
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: nginx}}\n")
    assert stackd("apply", "").code == 64
    assert stackd("apply", str(tmp_path), "--dry-run").code == 0
    assert [method for method, _ in stackd.control.calls if method in (PLAN, APPLY)] == [PLAN]

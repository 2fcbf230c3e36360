"""A commit's cluster file, from its text to the state."""

from __future__ import annotations

import json
from unittest.mock import patch

import jsonschema
import pytest
from msgspec.structs import replace
from ruamel.yaml import YAML

from stackd.api.control.cluster_file import PlanLabelsRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.sources import APPROVE_SOURCE, PUT_SOURCE, ApproveSourceRequest, PutSourceRequest
from stackd.base.errors import Forbidden, StackdError
from stackd.base.levels import OLDEST_LEVEL
from stackd.engine.admit import inputs
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Node
from stackd.engine.state.routes.entry_dns import public_addresses
from stackd.engine.state.values import Role, UserRole
from stackd.engine.state.view import View
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from stackd.manager.views.sources.cluster_file import cluster_file_problems
from stackd.security.tokens import JoinSecrets
from stackd.spec.cluster_file.keys import CLUSTER_FILE, SETTINGS, entries_in
from stackd.spec.cluster_file.schema import cluster_schema_text
from tests.support.builders.live_manager import NODE, at_once
from tests.support.builders.managed_cluster import ADMIN, RECOVERY_KEY, STACK_KEY, STAGING_KEY, play_managed, sealed
from tests.support.builders.planned_source import STOPS, PlannedSource, app
from tests.unit.manager.sources.cluster_file.cluster_file_support import EVERYTHING, FILES, WORD

pytestmark = pytest.mark.slow


def labelled(disk):
    return f"nodes: {{east: {{id: {NODE}, labels: {{disk: {disk}}}}}}}"


def needing(disk):
    return {"shop.yaml": app(more=f"deploy: {{placement: {{constraints: [node.labels.disk == {disk}]}}}}")}


def using_secret(*identities):
    return {"shop.yaml": app(more="secrets: [s]") + "secrets: {s: {file: ./s.enc}}", "s.enc": sealed("x", *identities)}


async def refusal(action):
    with pytest.raises(StackdError) as caught:
        await action
    return caught.value


def test_an_export_changes_nothing_in_its_cluster_and_reproduces_it_in_another():
    async def original(cluster):
        await cluster.declare(EVERYTHING.replace("other: {", 'other: {ref: "tags:v* >=1.2, <2", '), FILES)
        assert cluster.view.sources["other"].ref == "tags:v* >=1.2, <2"
        stored = cluster.view.cluster
        assert (stored.history_limit, stored.allowed, stored.acme.dns_provider) == (7, ("/data", "/srv"), "cloudflare")
        own = {"stackd.entry": "on", "stackd.public-address": "2001:DB8::7,203.0.113.7"}
        assert dict(cluster.view.nodes.get(NODE).labels) == {"disk": "ssd", "version": "1.10", **own}
        assert cluster.entries()["secrets.chat"]["file"] == b"\xff\0\r\n"
        await cluster.sync()
        assert cluster.view.cluster == stored
        cluster.files = await cluster.export()
        assert not (await cluster.plan()).changes
        return cluster.files, cluster.entries()

    files, entries = play_managed(original)
    assert not any(secret in text for text in files.values() for secret in (WORD, STACK_KEY, STAGING_KEY))
    for text in (EVERYTHING, files[CLUSTER_FILE]):
        jsonschema.validate(YAML(typ="safe").load(text), json.loads(cluster_schema_text()))

    async def rebuilt(cluster):
        await cluster.declare(files=files)
        assert cluster.entries() == entries
        assert (await cluster.export())[CLUSTER_FILE] == files[CLUSTER_FILE]

    play_managed(rebuilt)


def test_the_defaults_in_the_table_are_those_of_a_new_cluster():
    async def story(cluster):
        assert entries_in(cluster.entries(), SETTINGS) | {"allow": None} == SETTINGS.default

    play_managed(story)


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        ("history: 7", "history: 700"),
        ("history: 7", "histroy: 7"),
        ("to: offsite", "to: nowhere"),
        ("dns_secret: chat", "dns_secret: none"),
        ("8080:8443", "8080:99999"),
        ("role: manager", f"id: {NODE}"),
        ("./binary.enc", "./motd.txt"),
        ("./motd.txt", "../motd.txt"),
        ("10.9.0.0/24", "10.9.0.0/99"),
        ("user: pull, ", "user: '', "),
        ("./s3.enc", "./stack.enc"),
        ("role: admin", "role: admin, stacks: [shop]"),
        ("role: admin", "role: viewer, stacks: []"),
        ("role: admin", "role: viewer, decrypt: true"),
        ("after: staging", "after: production"),
        ('https://other.test/ops.git", token: ./word.enc', '/srv/ops"'),
        ("users: [ci]", "users: [nobody]"),
    ],
)
def test_a_refused_entry_is_reported_with_its_line_and_nothing_changes(good, bad):
    async def story(cluster):
        before, text = cluster.entries(), EVERYTHING.replace(good, bad)
        error = await refusal(cluster.declare(text, FILES | {"shop.yaml": app()}))
        assert error.position.line == EVERYTHING[: EVERYTHING.index(good)].count("\n") + 1, error
        assert STACK_KEY not in error.message
        assert (cluster.entries(), len(cluster.view.stacks)) == (before, 0)

    play_managed(story)


def test_a_refused_stack_takes_the_cluster_file_with_it_if_errors_stop_the_commit():
    async def story(cluster):
        before = cluster.entries()
        await refusal(cluster.declare(EVERYTHING, FILES | STOPS | {"shop.yaml": app(more="volumes: ['/etc:/etc']")}))
        assert cluster.entries() == before

    play_managed(story)


@pytest.mark.parametrize("text", [None, "", "{}", "users: {}"])
def test_a_missing_or_empty_file_removes_nothing(text):
    async def story(cluster):
        await cluster.declare("users: {ann: {role: admin}}")
        await refusal(cluster.declare(files={CLUSTER_FILE: text}))
        assert "ann" in cluster.view.users

    play_managed(story)


@pytest.mark.parametrize("settings", ["{}", "on_error: skip-stack"])
def test_a_stack_can_use_the_key_that_its_commit_brings(settings):
    async def story(cluster):
        await cluster.declare("settings: {age_keys: ./stack.enc}", FILES | using_secret(STACK_KEY) | {".stackd.yaml": settings})
        assert "shop" in cluster.view.stacks

    play_managed(story)


def test_no_stack_can_read_a_secret_of_the_cluster_file():
    async def story(cluster):
        text = "settings: {age_keys: ./k.enc}"
        assert (await refusal(cluster.declare(text, {"k.enc": sealed(RECOVERY_KEY)}))).code == "cluster.setting"
        shared = {"k.enc": sealed(STACK_KEY, RECOVERY_KEY, STACK_KEY)}
        assert (await refusal(cluster.declare(text, shared))).code == "cluster.file.secret"
        assert (
            await refusal(cluster.declare(labelled("ssd"), using_secret(RECOVERY_KEY) | STOPS))
        ).code == "secret.file.no_key"

    play_managed(story)


def test_only_the_marked_source_applies_the_file_and_only_with_the_approval_of_an_admin():
    async def story(cluster):
        def put(**fields):
            return cluster.manager.handlers[PUT_SOURCE](PutSourceRequest(**{"name": "cluster"} | fields), ADMIN)

        assert (await refusal(put(needs_approval=False))).code == "cluster.file.source"
        second = put(name="second", new=True, git="https://git.test/2.git", manages_cluster=True)
        assert (await refusal(second)).code == "cluster.file.source"
        await put(manages_cluster=False)
        assert (await refusal(cluster.declare("users: {eve: {role: admin}}"))).code == "cluster.file.source"
        await put(manages_cluster=True)
        await cluster.sync()  # the earlier approval no longer counts
        request = ApproveSourceRequest(name="cluster", commit=(await cluster.snapshot()).label)
        by_deployer = cluster.manager.handlers[APPROVE_SOURCE](request, replace(ADMIN, role=UserRole.DEPLOYER))
        assert (await refusal(by_deployer)).code == "api.access.denied"
        assert not cluster.view.users

    play_managed(story)


def test_the_file_cannot_change_its_own_source():
    async def story(cluster):
        before = cluster.entries()["sources.cluster"]
        await cluster.declare("sources: {cluster: {git: 'https://other.test/x.git', approval: automatic, interval: 1m}}")
        assert cluster.entries()["sources.cluster"] == before
        assert "can't change its own source" in (await cluster.plan()).warnings[0].message

    play_managed(story)


def test_a_label_is_renamed_with_its_constraint_but_held_back_without_it():
    async def story(cluster):
        await cluster.declare(labelled("ssd"), needing("ssd"))
        await cluster.manager.settle()
        by_hand = await cluster.handlers.plan_labels(PlanLabelsRequest(node=NODE, labels_removed=("disk",)), ADMIN)
        held = await refusal(cluster.declare(labelled("fast")))
        for message in (by_hand.lines[0], held.message, (await cluster.plan()).warnings[0].message):
            assert "shop_web would run 0 of 1 tasks" in message
        await cluster.declare(labelled("fast"), needing("fast"))
        await cluster.manager.settle()
        assert cluster.manager.running_tasks() == 1
        change = latest_revision(cluster.view, "cluster").changes[0]
        assert (change.service, change.key, change.file, change.line) == ("nodes.east", "labels", CLUSTER_FILE, 1)

    play_managed(story)


def test_removals_of_sources_and_targets_need_approval_and_spare_what_the_file_never_named():
    async def story(cluster):
        await cluster.run(inputs.PutUser, name="bob", role=UserRole.VIEWER)
        await cluster.declare(EVERYTHING, FILES)
        before, rest = cluster.entries(), "settings: {backup: {}, acme: {}, notify: []}"
        assert (await refusal(cluster.declare(rest))).code == "cluster.file.held"
        assert cluster.entries() == before
        assert (await refusal(cluster.declare("settings: {history: 7}", approve_prune=True))).code == "cluster.setting"
        await cluster.declare(rest, approve_prune=True)
        left = {path for path in cluster.entries() if not path.startswith("settings.")}
        assert left == {"users.bob", "sources.cluster", "environments.staging", "nodes.host1"}

    play_managed(story)


def test_a_change_by_hand_is_drift_until_an_admin_undoes_it():
    async def story(cluster):
        await cluster.declare(EVERYTHING, FILES)
        assert cluster.problems() == {"west": "unbound-node"}
        await cluster.run(inputs.UpdateCluster, history_limit=9)
        await cluster.run(inputs.UpdateNode, id=NODE, labels=(("disk", "hdd"),))
        await cluster.run(inputs.RemoveUser, name="ci")
        drift, before = {"settings.history", "nodes.east", "users.ci", "environments.staging"}, cluster.entries()
        await cluster.sync()
        assert (set(cluster.problems()), cluster.entries()) == ({"west", *drift}, before)
        cluster.commit({CLUSTER_FILE: EVERYTHING.replace("history: 7", "history: 8")})
        assert "    9 -> 8" in (await cluster.plan()).outline
        assert "    (hidden) -> 8" in (await cluster.plan(values=False)).outline
        assert "nodes.east keeps the labels set by hand" in [one.message for one in (await cluster.plan()).warnings]
        assert (await refusal(cluster.undo_drift())).code == "source.waits"
        await cluster.declare()
        assert await cluster.undo_drift() == drift - {"settings.history"}
        assert set(cluster.problems()) == {"west"}
        assert (cluster.view.cluster.history_limit, "ci" in cluster.view.users) == (8, True)

    play_managed(story)


def test_a_revocation_while_a_commit_is_being_prepared_is_not_undone():
    async def story(cluster):
        await cluster.declare("users: {ann: {role: admin}}")
        await cluster.run(inputs.PutUser, name="ann", role=UserRole.VIEWER)
        deployer = SourceDeployer(cluster.manager.writer, cluster.manager.key, off_loop=at_once)
        drafted = (
            await deployer.decide(SourceCommit("cluster", await cluster.snapshot()), SyncOptions(), cluster.view.now)
        ).outcome
        await cluster.run(inputs.RemoveUser, name="ann")
        assert (await cluster.manager.writer.submit(drafted.command)).code == "plan.stale"

    play_managed(story)


def test_a_plan_lists_entries_without_their_secrets():
    async def story(cluster):
        cluster.commit(FILES | {CLUSTER_FILE: EVERYTHING})
        plan = await cluster.plan()
        assert {"+ create users.ann  (.stackd-cluster.yaml:36)", "    password: (hidden)"} <= set(plan.outline)
        assert not any(secret in repr(plan) for secret in (WORD, STACK_KEY))

    play_managed(story)


def test_a_node_gets_an_entry_by_its_token_once_and_never_by_its_host_name():
    async def story(cluster):
        def join(node, entry):
            return cluster.manager.writer.execute(
                inputs.AdmitNode(node=Node(id=node, created_at=0), hostname="west", entry=entry)
            )

        await cluster.declare("nodes: {west: {labels: {disk: ssd}}}")
        await join("namesake", "")
        await join("invited", "west")
        await join("invited", "west")  # it repeats the request after a lost response
        assert (await refusal(join("late", "west"))).code == "cluster.file.node"
        await cluster.declare("nodes: {west: {labels: {disk: fast}}}")
        assert {one.id: one.labels for one in cluster.view.nodes.values()} == {
            NODE: (),
            "namesake": (),
            "invited": (("disk", "fast"),),
        }

    play_managed(story)


def test_the_token_of_an_entry_is_valid_for_no_other_and_ends_with_a_rotation():
    secrets = JoinSecrets("w", "m")
    west = secrets.secret_for(Role.WORKER, "west")
    assert [secrets.role_of(west, entry) for entry in ("west", "east", "")] == [Role.WORKER, None, None]
    assert secrets.role_of("w", "west") is None
    assert [one.role_of(west, "west") for one in (JoinSecrets("new", "m"), JoinSecrets("w", "new"))] == [None, None]


def test_a_rollback_needs_no_source_beside_a_cluster_file_and_restores_no_user():
    async def story(cluster):
        stacks = await PlannedSource(cluster.manager).add()
        for number, user in enumerate(("ann", "bob")):
            await cluster.declare(f"users: {{{user}: {{role: deployer}}}}")
            await stacks.push({"shop.yaml": app(f"app:{number}")})
        roll_back = cluster.manager.handlers[ROLLBACK_REVISION]
        assert (await roll_back(RollbackRevisionRequest(), ADMIN)).revision.source == "main"
        await roll_back(RollbackRevisionRequest(revision=next(iter(cluster.commits))), ADMIN)
        assert [user.name for user in cluster.view.users.values()] == ["bob"]

    play_managed(story)


def test_quotes_in_the_variables_of_a_backup_target_are_kept_with_a_warning():
    async def story(cluster):
        variables = sealed(f'  # keys\r\nAWS_ACCESS_KEY_ID=a$b \r\nAWS_SECRET_ACCESS_KEY="{WORD}"\r\n')
        await cluster.declare(EVERYTHING, FILES | {"s3.enc": variables})
        plan = str(await cluster.plan())
        assert ("the quotes become part of the value of AWS_SECRET_ACCESS_KEY" in plan, WORD in plan) == (True, False)
        return await cluster.export()

    async def rebuilt(cluster):
        await cluster.declare(files=exported)
        return cluster.entries()["backup_targets.offsite"]["variables"].decode()

    exported = play_managed(story)
    assert play_managed(rebuilt) == f'AWS_ACCESS_KEY_ID=a$b\nAWS_SECRET_ACCESS_KEY="{WORD}"'


def test_drift_names_the_command_that_undoes_it():
    async def story(cluster):
        await cluster.declare(EVERYTHING, FILES)
        await cluster.run(inputs.UpdateCluster, history_limit=9)
        hints = {problem.subject: problem.next for problem in cluster_file_problems(cluster.view)}
        assert "`stackd sync cluster` undoes it" in hints["settings.history"]

    play_managed(story)


def test_dns_names_and_public_addresses_follow_the_file():
    async def story(cluster):
        for names, addresses in ((["a.test", "b.test"], ["203.0.113.7", "203.0.113.8"]), (["b.test"], [])):
            node = f"{{id: {NODE}, entry: true, public_addresses: {addresses}}}"
            await cluster.declare(f"{{settings: {{ingress: {{entry_dns: {names}}}}}, nodes: {{east: {node}}}}}")
            assert list(cluster.view.cluster.ingress.entry_dns) == names
            assert list(public_addresses(cluster.view.nodes.get(NODE).labels)) == addresses
        with pytest.raises(Forbidden, match="cannot be the public address"):
            await cluster.declare("nodes: {west: {public_addresses: [localhost]}}")
        older = patch.object(View, "supports", lambda _view, level: level <= OLDEST_LEVEL)
        with older, pytest.raises(Forbidden, match="entry_dns needs a version"):
            await cluster.declare("settings: {ingress: {entry_dns: [c.test]}}")

    play_managed(story)


def test_keeping_requests_follows_the_file_and_cannot_end_beside_an_older_manager():
    async def story(cluster):
        for line, keeps in (("keep_requests: false", False), ("", True)):
            await cluster.declare(f"settings: {{ingress: {{access_log: true, {line}}}}}")
            assert cluster.view.cluster.ingress.keep_requests is keeps
        with patch.object(View, "supports", lambda _view, level: level <= OLDEST_LEVEL):
            await cluster.declare("settings: {ingress: {header_limit: 64k}}")
            with pytest.raises(Forbidden, match="keep_requests needs a version"):
                await cluster.declare("settings: {ingress: {keep_requests: false}}")
        assert cluster.view.cluster.ingress.header_limit == 64 << 10

    play_managed(story)


def test_health_path_follows_the_file():
    async def story(cluster):
        for line, path in (("health_path: /up", "/up"), ("health_path: off", ""), ("health_path: /a", "/a"), ("", "")):
            await cluster.declare(f"settings: {{ingress: {{access_log: true, {line}}}}}")
            assert cluster.view.cluster.ingress.health_path == path

    play_managed(story)

"""Each procedure of the pages on backups and recovery, from the page's own commands to a PostgreSQL that serves its rows."""

import copy
import re
import shutil
from pathlib import Path

import pytest

from stackd.security.age import new_identity, recipient_of
from tests.integration.backup.backup_servers_support import s3_server
from tests.integration.recovery.manual import COMMANDS, FILES, PASSWORD, reader_of
from tests.manual.reader import stand_in
from tests.support.images.archives import busybox_image, docker_archive
from tests.support.servers.git import SSH_PORT, ssh_server

_NEEDS = [pytest.mark.long, pytest.mark.timeout(1200), pytest.mark.needs("root", "net", "restic", "postgres")]
SNAPSHOT = "5f3a2b1c"


@pytest.fixture(
    params=[pytest.param("process", marks=_NEEDS), pytest.param("docker", marks=[*_NEEDS, pytest.mark.needs("docker")])]
)
def executor(request):
    return request.param


def shop(heading="Use a volume", **settings):
    """Return a stack file with the shop's database, and the keys that a section adds to it."""
    stack = copy.deepcopy(FILES["Use a volume"])
    stack["services"]["db"] |= FILES[heading]["services"]["db"] | settings
    return stack


def back_up(user, **words):
    user.words[SNAPSHOT] = re.search(r"snapshot (\w{8})", user.follow("Back up a volume", **words))[1]


def test_every_section_with_commands_is_followed_by_a_test():
    assert set(re.findall(r'user\.follow\(\s*"([^"]+)"', Path(__file__).read_text())) == set(COMMANDS)


def test_every_file_of_the_pages_is_used_by_a_test():
    assert set(re.findall(r'(?:FILES\[|shop\((?:heading=)?)"([^"]+)"', Path(__file__).read_text())) == set(FILES)


def test_a_missing_volume_is_restored_and_a_lost_cache_starts_empty(executor, tmp_path):
    with reader_of(executor, 1, tmp_path) as user:
        user.follow("Add a backup target", 0)
        user.deploy(shop("Restore when missing"))
        user.add_row(2)
        back_up(user)
        user.type("stackd secret keygen --recovery recovery.txt")
        user.lose_host()
        user.manager.start()
        user.cluster.form(1)
        user.type("stackd secret keygen --recovery recovery.txt")
        user.follow("Add a backup target", 0)
        user.deploy(shop("Restore when missing"))
        assert user.rows() == [1, 2]

        user.manager.load_image(stand_in("redis:7"))
        user.write("app.yaml", FILES["Data that may be lost"])
        user.type("stackd apply -f app.yaml")
        user.type("stackd exec app_cache touch /data/key")
        user.delete_volumes(user.manager)
        user.manager.start()
        user.until(lambda: user.attempt("stackd exec app_cache find /data").stdout == "/data\n", "the cache starts empty")


def test_back_up_restore_inspect_lose_and_delete_a_volume(executor, tmp_path):
    with reader_of(executor, 1, tmp_path) as user:
        user.follow("Add a backup target", 0)
        user.deploy(shop("Back up a dump"))
        back_up(user)
        user.add_row(2)
        user.follow("Restore a volume")
        user.follow("Resume the backups")
        assert user.rows() == [1]

        user.manager.load_image(busybox_image(form=docker_archive, name="alpine:latest"))
        user.write("check.yaml", FILES["Test a backup"])
        assert "shop.dump" in user.follow("Test a backup")

        for choice, rows in ((1, [1]), (2, [])):
            user.delete_volumes(user.manager)
            user.manager.start()
            assert "is missing from the disk" in user.problem("volume").what
            user.until(lambda: "pending" in [one.state for one in user.manager.tasks("shop_db")], "the task waits")
            user.type("stackd status")
            user.follow("When a disk disagrees with the cluster", choice)
            assert user.rows() == rows

        user.type("stackd stack rm shop")
        user.until(lambda: "shop_db" not in user.type("stackd service ls"), "no service uses the volume")
        user.follow("Delete a volume")
        user.until(lambda: "shop_data" not in user.type("stackd volume ls -o name").split(), "the volume is deleted")


@pytest.mark.needs("sshd", "s3")
def test_back_up_to_sftp_and_s3_and_rename_a_volume(executor, tmp_path):
    (keys := tmp_path / "ssh").mkdir()
    with (
        reader_of(executor, 1, tmp_path) as user,
        ssh_server(user.manager.where, keys),
        s3_server(tmp_path / "s3", user.manager.where) as (_, bucket),
    ):
        shutil.copy(keys / "deploy", tmp_path / "key")
        (tmp_path / "hosts").write_text(f"[127.0.0.1]:{SSH_PORT} {(keys / 'host.pub').read_text()}")
        (tmp_path / "offsite.env").write_text(
            FILES["Add a backup target"].replace("...", "{}").format(PASSWORD, "some-id", "some-key")
        )
        user.words["sftp:ann@office.example.org:/backups"] = f"sftp://root@127.0.0.1:{SSH_PORT}/{tmp_path}/sftp"
        user.words["s3:https://s3.example.org/backups"] = bucket
        user.follow("Add a backup target", 1, offsite="office")
        user.follow("Add a backup target", 2)
        user.deploy(shop())
        for target in ("office", "offsite"):
            back_up(user, offsite=target)
            user.add_row(2)
            user.follow("Restore a volume", 1)
            assert user.rows() == [1]

        user.type("stackd stack rm shop")
        user.write("store.yaml", shop() | FILES["Renaming a stack, a service or a volume"])
        user.type("stackd apply -f store.yaml")
        assert user.type("stackd exec store_db psql -U postgres -qAtX -c 'table orders'").split() == ["1"]


def test_move_a_volume_restore_an_earlier_cluster_state_and_lose_nodes(executor, tmp_path):
    with reader_of(executor, 3, tmp_path) as user:
        user.follow("Add a backup target", 0)
        user.deploy(shop(deploy={"placement": {"constraints": ["node.role == worker"]}}))
        first = user.database_node()
        (second,) = (node for node in user.cluster.nodes[1:] if node is not first)
        user.follow("Backup", 0)
        user.follow("Move a volume", node2=second.name)
        user.add_row(2)

        user.words |= {"OLD-NODE": user.manager.id, "cluster/state.backup": "shop.backup"}
        user.manager.clear()
        shutil.rmtree(user.manager.data)
        user.follow("Restore", 2, 3)
        user.await_old_node()
        user.follow("Restore", 4, 5)
        assert re.search(f"{second.name} has generation \\d, written \\S+ ago and still in use", user.problem("volume").why)
        user.type("stackd image push --file postgres.tar")
        user.follow("When a disk disagrees with the cluster", 0, node2=second.name)
        assert user.rows() == [1, 2]

        back_up(user)
        user.add_row(3)
        user.switch_off(second)
        user.follow("When the node is down", 0, node2=first.name)
        assert user.rows() == [1, 2]
        second.start()
        user.switch_off(first)
        user.follow("When the node is down", 1, node2=second.name)
        user.until(lambda: user.database_node() is second, "the database has moved")
        assert user.rows() == [1, 2, 3]
        first.start()
        user.switch_off(second)
        user.follow("Delete a volume", 1, shop_data=f"shop_data --node {first.name}")
        user.follow("When the node is down", 2)
        assert user.rows() == []


def test_restore_a_cluster_whose_hosts_are_all_lost(executor, tmp_path):
    with reader_of(executor, 1, tmp_path) as user:
        user.follow("Add a backup target", 0)
        user.deploy(shop("On a schedule"))
        user.follow("Back up on a schedule", **{'"0 * * * *"': '"* * * * *"'})
        state = user.until(lambda: user.manager.status().cluster_backup.snapshot, "the cluster state is backed up")
        user.follow("Back up on a schedule", 1)
        back_up(user)  # later than the state, which knows no backup of the volume
        user.lose_host()

        assert "cluster:" in user.follow("Restore", 0, 1, 2, 3, **{SNAPSHOT: state})
        status = user.manager.status()
        assert (status.health != "healthy", status.converged) == (True, False)
        assert "`stackd volume restore shop_data --to NODE`" in user.problem("restore").next
        user.await_old_node()
        user.follow("Restore", 4, 5)
        assert "push it again" in user.follow("Replace what the lost hosts had", 0)
        user.type("stackd image push --file postgres.tar")
        assert "push it again" not in user.follow("Replace what the lost hosts had")
        assert user.rows() == [1]
        user.until(lambda: user.manager.status().health == "healthy", "the cluster is healthy")


@pytest.mark.needs("git")
def test_rebuild_a_cluster_from_git_with_and_without_its_data(executor, tmp_path):
    def start_again():
        user.lose_host()
        user.manager.start()
        user.cluster.form(1)
        user.prepare()

    with reader_of(executor, 1, tmp_path) as user:
        user.follow("Add a backup target", 0)
        user.deploy(shop("On a schedule"))
        back_up(user)
        (tmp_path / "offsite.env").write_text(f"RESTIC_PASSWORD={PASSWORD}\n")
        (tmp_path / "shop-recovery.txt").write_text(key := new_identity())
        user.write("ops/shop.yaml", shop("On a schedule", secrets=["token"]) | {"secrets": {"token": {"file": "token.enc"}}})
        user.write("ops/.stackd.yaml", {"environments": {"production": {}}})
        assert "--for KEY" in user.type("stackd secret keygen")
        user.type(f"stackd secret encrypt - --to ops/token.enc --for {recipient_of(key)}")
        for words in ("init", "add .", "-c user.name=test -c user.email=test@example.com commit -m shop"):
            user.type(f"git -C ops {words}")
        user.words["https://git.example.org/you/shop.git"] = tmp_path / "ops"

        start_again()
        assert "another cluster's backup of shop_data" in user.follow("Without a cluster file")
        assert user.rows() == [1]
        assert PASSWORD in user.type("stackd exec shop_db cat /run/secrets/token")

        start_again()
        user.follow("Add a backup target", 0)
        assert "won't start before you choose" in user.attempt("stackd plan -f shop.yaml").stdout
        assert "won't start before you choose" in user.type("stackd apply -f shop.yaml --detach")
        assert "stackd volume abandon shop_data" in user.type("stackd status")
        user.follow("Backups of an earlier cluster")
        assert user.rows() == []


def test_lose_the_quorum_and_then_damage_the_data_directory(executor, tmp_path):
    with reader_of(executor, 2, tmp_path, managers=2) as user:
        user.deploy(shop(deploy={"placement": {"constraints": ["node.hostname == node1"]}}))
        user.cluster[1].clear()
        user.follow("Continue with one manager")
        user.add_row(2)

        user.words |= {"OLD-NODE": user.manager.id, "cluster/state.backup": "shop.backup"}
        user.manager.clear()
        user.follow("Backup", 1)
        user.follow("A damaged data directory", *((0, 1, 2, 3) if executor == "process" else (0, 1)))
        user.follow("Restore", 2, 3)
        user.type("stackd image push --file postgres.tar")
        user.await_old_node()
        assert f"`stackd node rm {user.words['OLD-NODE']}`" in " ".join(user.type("stackd status").split())
        user.follow("A damaged data directory", 4, 5, 6)
        assert user.rows() == [1, 2]

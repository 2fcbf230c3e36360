"""The snapshots of earlier releases restore and rebuild as they did, and those releases still read a target afterwards."""

import pytest

from tests.integration.cluster.rebuild_support import Site
from tests.integration.cluster.rebuilt_data_support import a_stack, deploy_from_git, in_database
from tests.support.hosts.namespaces import network_of_hosts

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.needs("root", "net", "git", "restic")]

BACKUP = {"backup": {"schedule": "0 0 1 7 *"}}
RESTORE = {**BACKUP, "volumes": {"when_missing": "restore"}}


@pytest.fixture
def site(tmp_path, monkeypatch):
    # The test hosts form a cluster with today's client. Every command is that of the host's own release.
    monkeypatch.setattr("stackd.api.transport.client.is_supported", lambda _version: True)
    with network_of_hosts(1) as network:
        yield Site(tmp_path, network)


def back_up_rows(site, settings):
    site.repository.commit(a_stack(settings))
    deploy_from_git(site)
    site.run("sync", "--wait")
    in_database(site, "echo rows > /mnt/rows")
    site.run("volume", "backup", "shop_data")


@pytest.mark.parametrize("release", ["b6e8b90"], indirect=True)
def test_a_cluster_of_1_1_is_rebuilt_unattended_and_then_again_by_1_1(release, site):
    with site.new_hosts(1, release.program):
        back_up_rows(site, RESTORE)
        site.run("secret", "keygen", "--recovery", site.key)
        site.commit_export()
    for program in (None, release.program):
        with site.new_hosts(1, program):
            site.run_printed(site.rebuild().out, "backup resume")
            assert in_database(site, "cat /mnt/rows") == ["rows"]
            if program is None:
                site.run("plan", "--rebuild", "--exit-code")


@pytest.mark.parametrize("release", ["2133f70"], indirect=True)
def test_a_snapshot_of_1_0_waits_for_the_printed_command(release, site):
    with site.new_hosts(1, release.program):
        back_up_rows(site, BACKUP)
    site.repository.commit(a_stack(RESTORE))
    with site.new_hosts(1) as cluster:
        deploy_from_git(site)
        (why, *_) = cluster.eventually(
            lambda: [one.why for one in cluster[0].status().problems if "an earlier release" in one.why], "the task waits"
        )
        site.run_printed(why, "volume restore")
        site.run("sync", "--wait")
        assert in_database(site, "cat /mnt/rows") == ["rows"]

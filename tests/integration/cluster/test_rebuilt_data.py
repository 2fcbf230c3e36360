"""A volume and a host folder go through a rollback, a trial rebuild and a real one, with real restic."""

import shutil

import pytest

from tests.integration.cluster.rebuild_support import Site
from tests.integration.cluster.rebuilt_data_support import a_stack, deploy_from_git, in_database
from tests.support.hosts.namespaces import network_of_hosts

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "git", "restic"), pytest.mark.timeout(900)]


def test_a_rebuild_gets_the_data_that_a_rollback_chose_and_nothing_of_a_trial(tmp_path):
    (folder := tmp_path / "uploads").mkdir()
    backup = {"schedule": "0 0 1 7 *", "before_update": True, "folders": ["/srv"]}
    settings, mount = {"backup": backup, "volumes": {"when_missing": "restore"}}, f"{folder}:/srv"
    files = "/mnt/rows /srv/rows"

    def back_up():
        for name in ("shop_data", folder):
            site.run("volume", "backup", name)

    with network_of_hosts(1) as network:
        site = Site(tmp_path, network)
        site.repository.commit(a_stack(settings, mount))
        with site.new_hosts(1):
            deploy_from_git(site)
            site.run("sync", "--wait")
            site.run("secret", "keygen", "--recovery", site.key)
            site.commit_export()
            assert site.gaps() == {"data shop_data", f"data {folder}"}
            in_database(site, f"echo good | tee {files}")
            site.repository.commit(a_stack(settings, mount, first=f"echo damaged | tee {files}"))
            site.run("sync", "ops", "--wait")
            back_up()
            site.run("rollback", "shop", "--with-data", "--yes")
            assert in_database(site, f"cat {files}") == ["good", "good"]
            assert [path.read_text() for path in tmp_path.glob("uploads.before-*/rows")] == ["damaged\n"]
            in_database(site, "echo typo > /srv/rows")
            site.run("volume", "restore", folder)
            assert in_database(site, "cat /srv/rows") == ["good"]
            site.repository.commit(a_stack(settings, mount))
            promised = site.run("plan", "--rebuild", "--exit-code", "-o", "json").json()["volumes"]

        with site.new_hosts(1):  # the hosts share a disk, so the trial finds files in the folder
            output = site.rebuild(code=5).out
            assert "already has files" in output
            site.run_printed(output, "volume restore")
            site.rebuild()
            in_database(site, f"echo junk | tee {files}")
            back_up()

        shutil.rmtree(folder)
        with site.new_hosts(1):
            output = site.rebuild().out
            assert in_database(site, f"cat {files}") == ["good", "good"]
            assert [f"{one['name']} has its snapshot {one['snapshot']}" in output for one in promised] == [True, True]
            site.run_printed(output, "backup resume")
            back_up()
            site.run("plan", "--rebuild", "--exit-code")

"""A database in an anonymous volume below its named one goes through backups, restores and rebuilds, with real restic."""

import pytest

from tests.integration.cluster.rebuild_support import Site
from tests.integration.cluster.rebuilt_data_support import a_stack, deploy_from_git, in_database
from tests.support.hosts.namespaces import network_of_hosts

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "git", "restic"), pytest.mark.timeout(900)]

SETTINGS = {"backup": {"schedule": "0 0 1 7 *", "before_update": True}, "volumes": {"when_missing": "restore"}}
ROWS = "/mnt/data/rows"


def a_database(first="true"):
    """Return a stack whose program notes what it has found at its start, as a database does before it initializes itself."""
    return a_stack(SETTINGS, "/mnt/data", first=f"cat {ROWS} > /mnt/found; {first}")


def test_anonymous_volume_is_backed_up_and_comes_back_like_a_named_one(tmp_path):
    def anonymous_volumes():
        return [volume["name"] for volume in site.run("volume", "ls", "-o", "json").json()["items"] if volume["anonymous_path"]]

    def is_kept():
        in_database(site, f"echo good > {ROWS}")
        return anonymous_volumes()

    with network_of_hosts(1) as network:
        site = Site(tmp_path, network)
        site.repository.commit(a_database())
        with site.new_hosts(1):
            deploy_from_git(site)
            site.run("sync", "--wait")
            site.run("secret", "keygen", "--recovery", site.key)
            site.commit_export()
            site.cluster.eventually(is_kept, "the volume is kept", 120)
            (name,) = anonymous_volumes()
            assert site.gaps() == {"data shop_data", f"data {name}"}

            site.repository.commit(a_database(f"echo damaged > {ROWS}"))
            site.run("sync", "ops", "--wait")
            site.run("rollback", "shop", "--with-data", "--yes")
            assert in_database(site, f"cat {ROWS}") == ["good"]
            site.repository.commit(a_database())

            assert name in site.run("volume", "backup", "shop_data").err
            in_database(site, f"echo typo > {ROWS}")
            site.run_printed(site.run("volume", "restore", "shop_data").err, "volume restore")
            assert in_database(site, f"cat {ROWS}") == ["good"]
            promised = site.run("plan", "--rebuild", "--exit-code", "-o", "json").json()["volumes"]
            assert {volume["name"] for volume in promised} == {"shop_data", name}

        for rows in ("good", "later"):
            with site.new_hosts(1):
                site.rebuild()
                assert in_database(site, "cat /mnt/found") == [rows]
                (renamed,) = anonymous_volumes()
                assert renamed != name
                for volume in ("shop_data", renamed):
                    site.run("backup", "resume", volume)
                in_database(site, f"echo later > {ROWS}")
                site.run("volume", "backup", renamed)

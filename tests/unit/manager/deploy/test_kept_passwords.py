"""`plan` and a source warn if the initial password of a database with data changes, and only then."""

import pytest

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.base.waiting import KEEPS_ITS_PASSWORD
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.variables import IDENTITY, encrypted

POSTGRES = "image: 'postgres:17', volumes: ['data:/var/lib/postgresql/data']"


def shop(keys, rest=""):
    return {"shop.yaml": f"services: {{db: {{{keys}}}}}\nvolumes: {{data: {{}}}}\n{rest}"}


def plain(password, database=POSTGRES, name="POSTGRES_PASSWORD", other="a"):
    return shop(f"{database}, environment: {{{name}: '{password}', OTHER: {other}}}")


def in_variables(password, other="a"):
    return plain("${DB}", other="'${OTHER}'") | {".env.enc": encrypted(f"DB={password}\nOTHER={other}\n").decode()}


def in_env_file(password, other="a"):
    text = encrypted(f"POSTGRES_PASSWORD={password}\nOTHER={other}\n").decode()
    return shop(f"{POSTGRES}, env_file: db.env") | {"db.env.enc": text}


def in_secret(password, other="a"):
    keys = f"{POSTGRES}, secrets: [db], environment: {{POSTGRES_PASSWORD_FILE: /run/secrets/db, OTHER: {other}}}"
    return shop(keys, "secrets: {db: {file: ./db.txt}}") | {"db.txt": f"{password}\n"}


def check(before, after, *, warns):
    async def story(manager):
        await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=IDENTITY), ANN)
        source = await PlannedSource(manager).add()
        await source.push(before)
        source.commit(after)
        planned = repr((await source.plan()).warnings)
        await source.push({})
        await source.sync()
        for said in (planned, repr(manager.view.source_statuses["main"].warnings)):
            assert said.count(KEEPS_ITS_PASSWORD) == warns
            assert "hunter" not in said

    play(story)


@pytest.mark.parametrize("files", [plain, in_variables, in_env_file, in_secret])
def test_changed_password_is_noticed_wherever_it_is_kept(files):
    check(files("hunter1"), files("hunter2"), warns=True)
    check(plain("hunter1"), files("hunter1", other="b"), warns=False)


@pytest.mark.parametrize(
    ("database", "name", "warns"),
    [
        ("image: 'mysql:9', volumes: ['data:/var/lib/mysql']", "MYSQL_PASSWORD", True),
        ("image: 'own-db:1', volumes: ['data:/var/lib/mysql']", "MARIADB_ROOT_PASSWORD", True),
        ("image: 'mongo:8', volumes: ['data:/data/db']", "MONGO_INITDB_ROOT_PASSWORD", True),
        ("image: 'web:1', volumes: ['data:/uploads']", "POSTGRES_PASSWORD", False),
        ("image: 'postgres:17', tmpfs: [/var/lib/postgresql/data]", "POSTGRES_PASSWORD", False),
    ],
)
def test_only_a_server_with_data_counts(database, name, warns):
    check(plain("hunter1", database, name), plain("hunter2", database, name), warns=warns)

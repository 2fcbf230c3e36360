# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# PostgreSQL with its volume on two nodes, and a client that commits a row every second. See README.md.
name: ledger

services:
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["data:/var/lib/postgresql/data"]
    x-stackd:
      volumes: {mirror: 1GiB}

  client:
    image: postgres:17
    environment: {PGHOST: db, PGUSER: postgres, PGCONNECT_TIMEOUT: "3"}
    secrets: [db_password]
    init: true
    command:
      - sh
      - -c
      - |
        export PGPASSWORD="$$(cat /run/secrets/db_password)"
        while sleep 1; do
          count=$$(timeout 10 psql -qAt -c "
            SET client_min_messages = warning;
            CREATE TABLE IF NOT EXISTS entries (at timestamptz);
            INSERT INTO entries VALUES (now());
            SELECT count(*) FROM entries") && echo "$$count rows are confirmed"
        done

secrets:
  db_password:
    file: password.txt

volumes:
  data:

# Patroni reads passwords from its environment, and not from files.
set -eu
password=$(cat /run/secrets/db_password)
export PATRONI_SUPERUSER_PASSWORD="$password" PATRONI_REPLICATION_PASSWORD="$password"
export PATRONI_SUPERUSER_USERNAME=postgres PATRONI_REPLICATION_USERNAME=replicator
exec patroni /patroni.yml

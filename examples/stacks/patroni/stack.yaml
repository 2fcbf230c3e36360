# PostgreSQL with Patroni and etcd, with one member of each on each of three nodes.
x-members: &members
  replicas: 3
  placement: {max_replicas_per_node: 1}

services:
  etcd:
    image: patroni:1
    command: [sh, /etcd.sh]
    hostname: "etcd-{{.Task.Slot}}"
    environment:
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_DATA_DIR: /data/etcd
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
      ETCD_HEARTBEAT_INTERVAL: "250"
      ETCD_ELECTION_TIMEOUT: "2500"
      ETCD_AUTO_COMPACTION_RETENTION: 1h
      ETCDCTL_ENDPOINTS: http://etcd-1:2379,http://etcd-2:2379,http://etcd-3:2379
    configs: [etcd.sh]
    volumes: [etcd:/data]
    healthcheck:  # passes only while this member is part of a quorum
      test: [CMD, wget, -qO-, "http://127.0.0.1:2379/health"]
      interval: 5s
    deploy: *members

  db:
    image: patroni:1
    user: postgres
    init: true
    command: [sh, /patroni.sh]
    hostname: "db-{{.Task.Slot}}"
    environment:
      PATRONI_NAME: "db-{{.Task.Slot}}"
      PATRONI_RESTAPI_CONNECT_ADDRESS: "db-{{.Task.Slot}}:8008"
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: "db-{{.Task.Slot}}:5432"
    configs: [patroni.sh, patroni.yml]
    secrets: [db_password]
    volumes: [db:/var/lib/postgresql]
    depends_on:
      etcd: {condition: service_healthy}
    stop_grace_period: 1m
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1:8008/readiness"]
      interval: 5s
      start_period: 10m  # a new member first copies the database
    deploy: *members

volumes:
  etcd: {name: "patroni_etcd-{{.Task.Slot}}"}
  db: {name: "patroni_db-{{.Task.Slot}}"}

configs:
  etcd.sh: {file: ./etcd.sh}
  patroni.sh: {file: ./patroni.sh}
  patroni.yml: {file: ./patroni.conf}

secrets:
  db_password: {file: ./password.txt}  # in a real repository, encrypt it with `stackd secret encrypt`

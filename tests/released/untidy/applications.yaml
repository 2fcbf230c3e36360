# Small applications on real Docker, by name. Each repository has the files of `histories.py`, and:
#
#   compose    its compose.yaml. Visitors reach the service `web`
#   settings   its .stackd.yaml. Without one, `stackd launch` sets it up
#   url        where visitors go
#   nodes      the number of servers, if there are several
#   commits    its history, from commits.yaml. `revert` undoes the commit before it

launched:
  compose:
    services:
      web: {build: ., ports: ["8000:8000"], volumes: ["uploads:/uploads"], depends_on: [db]}
      db:
        image: postgres:15.1
        environment: {POSTGRES_PASSWORD: shop}
        ports: ["5432:5432"]
        volumes: ["db:/var/lib/postgresql/data"]
    volumes: &volumes {uploads: {}, db: {}}
  url: https://shop.test
  commits:
    [code, variable, readme, new-service, added-mount, database-tag, crash, revert, late-crash, revert, replicas, public-ports, later-port]

routed:
  settings: &compose {dialect: compose, build: true}
  compose:
    services:
      web:
        build: .
        restart: always
        volumes: ["uploads:/uploads"]
        depends_on: [db]
        x-stackd: &route
          route: {host: shop.test, port: 8000, tls: "off"}
          volumes: {shared: [/uploads]}
      db: &db
        image: postgres:15.1
        restart: always
        environment: {POSTGRES_PASSWORD: shop}
        volumes: ["db:/var/lib/postgresql/data"]
    volumes: *volumes
  url: http://shop.test
  commits: [code, late-crash, revert, slow-start, revert, readme, replicas, database-tag, moved-mount, revert]

# As many Compose files do, it has no `depends_on`.
frontend-and-api:
  settings: *compose
  compose:
    services:
      web: {build: ., restart: always, environment: {API: api}, volumes: ["uploads:/uploads"], x-stackd: *route}
      api: {build: ., restart: always}
      db: *db
    volumes: *volumes
  url: http://shop.test
  commits:
    [code, api-crash, revert, variable, new-service, crash, revert, major-database-tag, revert, public-image, slow-stop, longer-grace]

files-in-the-container:
  settings: *compose
  compose:
    services:
      web:
        build: .
        restart: always
        ports: ["8080:8000"]
        environment: {COPIES: /home/www-data/media /home/www-data/.cache/previews}
        volumes: ["uploads:/uploads"]
        depends_on: [db]
      db: *db
    volumes: *volumes
  url: http://shop.test:8080
  commits:
    [readme, code-over-copies, disposable-copies, variable, new-service, added-mount, database-tag, crash, revert, inactive-base,
    mount-moved-with-program]

# Visitors arrive at node1, so their requests cross the overlay network.
three-nodes:
  nodes: 3
  settings: {defaults: "1.3", build: true}
  compose:
    services:
      web:
        build: .
        volumes: ["uploads:/uploads"]
        depends_on: [db]
        deploy: {placement: {constraints: [node.hostname != node1]}}
        x-stackd: *route
      db:
        image: postgres:15.1
        environment: {POSTGRES_PASSWORD: shop}
        volumes: ["db:/var/lib/postgresql/data"]
        deploy: {placement: {constraints: [node.hostname == node2]}}
    volumes: *volumes
  url: http://shop.test
  commits: [code, readme, database-tag, crash, revert, new-service, replicas, variable]

# Ordinary commits, by name. An application of applications.yaml gets those that it lists.
#
#   compose    is merged into compose.yaml. A list replaces the one that is there
#   append     text for the end of files, which need not exist. REGISTRY is the address of a public registry
#   shows      a line that /about of program.py has once the commit is live
#   kind       `good`, the default, must go live without a person's help. `broken` must fail. `harmful` may do either
#   stays_up   the site must work afterwards without a person, even if it doesn't on the old version
#   drops      the folders outside volumes that have uploads. The result must warn of just these, and a container must keep them
#
# A broken commit has a long `monitor`, because on a busy machine a program may need more than the default to crash.

code:
  append: {settings.py: CODE = "two"}
  shows: code two
  drops: []

# For an application with COPIES. Those in its cache are the harmless twin.
code-over-copies:
  append: {settings.py: CODE = "two"}
  shows: code two
  drops: [/home/www-data/media]

# The choice that lets `code-over-copies` go on.
disposable-copies:
  compose: {services: {web: {x-stackd: {volumes: {disposable: [/home/www-data/media]}}}}}
  shows: code two

variable:
  compose: {services: {web: {environment: {GREETING: hello}}}}
  shows: greeting hello

readme:
  append: {README.md: Run it with Compose.}

# On several nodes, the new replica must find the uploads. On one node it is harmless.
replicas:
  compose: {services: {web: {deploy: {replicas: 2}}}}

new-service:
  compose:
    services:
      web: {environment: {CACHE: cache}}
      cache: {image: "redis:7", ports: ["6379:6379"]}
  shows: cache +PONG

# It lists the port of new-service, so nothing closes. It is the harmless twin of later-port.
public-ports:
  compose: {x-stackd: {public_ports: ["cache:6379"]}}
  append: {README.md: Only the cache is public.}

# After public-ports, which doesn't list this port.
later-port:
  compose:
    services:
      web: {environment: {CACHE: queue}}
      queue: {image: "redis:7", ports: ["6380:6379"]}
  shows: cache +PONG

added-mount:
  compose:
    services: {web: {volumes: ["uploads:/uploads", "cache:/cache"]}}
    volumes: {cache: {}}
  shows: folder /cache

# The image's VOLUME then hides the data.
moved-mount:
  compose: {services: {db: {volumes: ["db:/var/lib/postgresql"]}}}
  kind: harmful
  stays_up: true

mount-moved-with-program:
  compose: {services: {db: {volumes: ["db:/pg"], environment: {PGDATA: /pg}}}}

# It refuses the files of version 15, and writes nothing. Its harmless twin is database-tag.
major-database-tag:
  compose: {services: {db: {image: "postgres:18", deploy: {update_config: {monitor: 30s}}}}}
  kind: broken
  stays_up: true

database-tag:
  compose: {services: {db: {image: "postgres:15.2"}}}

slow-start:
  append: {settings.py: 'CODE = "slow"; LOAD_SECONDS = 12'}
  shows: code slow

# From now on, the program needs longer to stop than the default grace period allows.
slow-stop:
  compose: {services: {web: {environment: {WORK_SECONDS: "15", GREETING: busy}, deploy: {update_config: {order: stop-first}}}}}
  shows: greeting busy

# After slow-stop. The new period must already protect the work of the task that this commit replaces.
longer-grace:
  compose: {services: {web: {environment: {GREETING: patient}, stop_grace_period: 1m}}}
  shows: work finished

crash:
  append: {settings.py: IS_BROKEN = True; LOAD_SECONDS = 0}
  compose: {services: {web: {deploy: &watched {update_config: {monitor: 30s}}}}}
  kind: broken

late-crash:
  append: {settings.py: IS_BROKEN = True; LOAD_SECONDS = 12}
  compose: {services: {web: {deploy: *watched}}}
  kind: broken

# The new frontend needs the new API, which doesn't start. The database changes too, and can't return.
api-crash:
  compose:
    services:
      web: {environment: {API_LEVEL: "2"}}
      api: {environment: {API_LEVEL: "2", BROKEN: "yes"}, deploy: *watched}
      db: {environment: {TZ: UTC}}
  kind: broken

# The server's own `docker login` for the registry has expired.
public-image:
  append:
    Dockerfile: COPY --from=REGISTRY/shop/web:1 /tool /tool
    settings.py: CODE = "with tool"
  shows: code with tool

# The base image is built elsewhere, from a file that git doesn't have.
inactive-base:
  compose: {services: {base: {build: base, image: "shop-base:1", profiles: [ci]}}}
  append:
    base/Dockerfile: "FROM scratch\nCOPY licensed.bin /"
    settings.py: CODE = "with base"
  shows: code with base

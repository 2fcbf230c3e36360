# Ordinary but untidy stacks, by name. `observe.py` says what their images do, and replaces RELEASE with 1 and then 2.
# The node that is drained or lost is that of the first service.

debugger-opened-once:
  services:
    web:
      image: node:RELEASE
      ports: ["8080:80", "9229:9229"]
      deploy: {replicas: 2, update_config: {failure_action: rollback}}

debugger-beside-route:
  services:
    web: {image: "node:RELEASE", ports: ["9229:9229"], x-stackd: {route: "shop.example.com:80"}}

worker-with-debugger:
  services:
    worker: {image: "worker:RELEASE", ports: ["9229:9229"]}

debug-port-switched-off:
  services:
    web: {image: "debug-build:RELEASE", ports: ["8080:80", "5005:5005"]}

unused-ports:
  services:
    web: {image: "web:RELEASE", ports: ["8080:80", "8443:443", "5353:53/udp"]}

passive-ftp:
  services:
    ftp: {image: "ftp:RELEASE", ports: ["21:21", "21100-21110:21100-21110"]}

slow-starter:
  services:
    web: {image: "java:RELEASE", ports: ["8080:80"]}

lock-holder:
  services:
    broker:
      image: broker:RELEASE
      ports: ["61616:61616"]
      volumes: ["/nfs/broker:/store"]
      deploy: {update_config: {order: start-first}}

healthy-standby:
  services:
    broker:
      image: broker:RELEASE
      ports: ["61616:61616"]
      healthcheck: {test: [CMD, "true"], interval: 1s}
      deploy: {update_config: {order: start-first}}

log-folder:
  x-stackd: {dialect: compose}
  services:
    web: {image: "web:RELEASE", restart: always, ports: ["8080:80"], volumes: ["/srv/logs:/var/log/nginx"]}

log-folder-replicas:
  services:
    web: {image: "web:RELEASE", volumes: ["/srv/logs:/var/log/nginx"], deploy: {replicas: 4}}

log-folder-with-route:
  services:
    web:
      image: web:RELEASE
      volumes: ["/srv/logs:/var/log/nginx"]
      deploy: {replicas: 3}
      x-stackd: {route: "shop.example.com:80"}

cache-folder:
  x-stackd: {dialect: compose}
  services:
    web: {image: "web:RELEASE", restart: always, volumes: ["/srv/cachedir:/cache"]}

anonymous-cache:
  x-stackd: {dialect: compose}
  services:
    web: {image: "web:RELEASE", restart: always, volumes: [/cache]}

cache-for-each-replica:
  services:
    web:
      image: web:RELEASE
      volumes: ["cache:/cache"]
      deploy: {replicas: 4}
      x-stackd: {volumes: {when_lost: empty}}
  volumes:
    cache: {name: "cache-{{.Task.Slot}}"}

shared-uploads:
  services:
    web: {image: "web:RELEASE", volumes: ["media:/app/media"]}
    worker: {image: "worker:RELEASE", volumes: ["media:/app/media"]}
  volumes:
    media: {}

shared-logs:
  x-stackd: {dialect: compose}
  services:
    web: {image: "web:RELEASE", restart: always, volumes: ["/srv/logs:/app/logs"]}
    worker: {image: "worker:RELEASE", restart: always, volumes: ["/srv/logs:/app/logs"]}

uploads-on-a-file-server:
  x-stackd: {dialect: compose}
  services:
    web: {image: "web:RELEASE", restart: always, volumes: ["/nfs/uploads:/app/uploads"]}

host-files-without-ro:
  x-stackd: {dialect: compose}
  services:
    web: {image: "web:RELEASE", restart: always, volumes: ["/etc/localtime:/etc/localtime", "/tmp:/tmp"]}

log-shipper:
  services:
    shipper:
      image: worker:RELEASE
      volumes: ["/var/log:/var/log", "/srv/positions:/positions"]
      deploy: {mode: global}

web-with-database:
  services:
    web: {image: "web:RELEASE", ports: ["8080:80"], depends_on: [db]}
    db: {image: "postgres:RELEASE", ports: ["5432:5432"], volumes: ["db:/var/lib/postgresql/data"]}
  volumes:
    db: {}

database-in-a-folder:
  x-stackd: {dialect: compose}
  services:
    db: {image: "postgres:RELEASE", restart: always, volumes: ["/srv/db:/var/lib/postgresql/data"]}

inner-ports-that-change:
  services:
    api: {image: "debug-build:RELEASE"}
    admin: {image: "moving:RELEASE", expose: [80]}
    rpc: {image: "random-port:RELEASE"}
    worker: {image: "worker:RELEASE"}

inner-slow-starter:
  services:
    search: {image: "java:RELEASE", deploy: {update_config: {failure_action: rollback}}}

inner-metrics-switched-off:
  services:
    worker:
      image: metrics:RELEASE
      deploy: {update_config: {failure_action: rollback}}
      x-stackd: {update: {progress_deadline: 30s}}

"""Untidy applications of three kinds. Each serves `/`, `/settings`, `/build` and `/uploads` from a service `web`."""

from typing import NamedTuple

from tests.support.stack_files import untidy_shop


class Site(NamedTuple):
    """`options` answer launch's questions, `typo` breaks the program, and `pages` are further paths with their content."""

    files: dict[str, str]
    options: str
    typo: str
    encrypted: str
    pages: dict[str, str]


HOME_FILES = {
    "live.env": untidy_shop.PRODUCTION,
    "db.env": "DB_PASSWORD=live-password\n",
    "board.env": "API_KEY=live-key\nDB_PASSWORD=live-password\nDOMAIN=shop.test\nVITE_API=https://${DOMAIN}/api\n",
}

_PROGRAM = {name: untidy_shop.FILES[name] for name in ("Dockerfile", "start.sh", "www/index.html")}
_DATABASE = untidy_shop.COMPOSE[untidy_shop.COMPOSE.index("  db:") : untidy_shop.COMPOSE.index("volumes: {")]

SOURCE_MOUNT = Site(
    untidy_shop.FILES,
    "--env-file ~/live.env --answer web.keep:/app=www/uploads",
    typo="sed -i '1i if then' start.sh",
    encrypted=".env.production.enc",
    pages={},
)

_OWN_PROXY = f"""\
services:
  nginx:
    image: nginx:1
    ports: ["80:80"]
    volumes: ["./nginx:/etc/nginx/conf.d", "media:/srv/uploads"]
  web:
    build: ./app
    env_file: ./.env.prod
    environment: [DB_HOST=db]
    volumes: ["media:/app/www/uploads"]
    depends_on: [db]
{_DATABASE}\
    env_file: db.env
volumes:
  db:
  media:
"""

OWN_PROXY = Site(
    {f"app/{name}": text for name, text in _PROGRAM.items()}
    | {
        "docker-compose.yml": "services: {web: {build: ./app, volumes: ['./app:/app'], ports: ['8000:8000']}}\n",
        "docker-compose.prod.yml": _OWN_PROXY,
        "nginx/site.conf": "server { listen 80; location / { proxy_pass http://web:8000; } location /uploads { root /srv; } }",
        ".gitignore": ".env.prod*\r\ndb.*\r\n",
    },
    "--env-file .env.prod=$HOME/live.env --env-file db.env=$HOME/db.env",
    typo="echo 'exec nc -ll -p 8000 -e printf \"HTTP/1.0 500 Error\\r\\n\\r\\n\"' >app/start.sh",
    encrypted=".env.prod.production.enc",
    pages={},
)
"""Its own nginx on port 80, a file for production, two absent env files, and a broken version that listens."""

_LABELS = f"""\
services:
  proxy:
    image: traefik:3
    ports: ["80:80", "443:443"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
  web:
    build:
      context: .
      target: dev
    environment: [DB_HOST=db]
    volumes: ["uploads:/app/www/uploads"]
    depends_on: [db, proxy]
    labels:
      - traefik.http.routers.web.rule=Host(`$DOMAIN`)
      - traefik.http.routers.web.tls=true
      - traefik.http.services.web.loadbalancer.server.port=8000
{_DATABASE}\
    environment: ["PASSWORD=${{DB_PASSWORD:?}}"]
volumes:
  db:
  uploads:
"""

LABELS = Site(
    _PROGRAM
    | {
        "compose.yml": _LABELS,
        "Dockerfile": _PROGRAM["Dockerfile"].replace("base:1", "base:1 AS dev")
        + 'FROM dev AS production\nRUN . ./.env && echo "$VITE_API $API_KEY" >www/bundle\n',
        ".env": "API_KEY=laptop-key\nDB_PASSWORD=changeme\nDOMAIN=localhost\nVITE_API=http://localhost/api\n",
    },
    "--env-file ~/board.env",
    typo="sed -i s/httpd/htppd/ start.sh",
    encrypted=".env.production.enc",
    pages={"bundle": "https://shop.test/api laptop-key\n"},
)
"""Its own Traefik, a development stage, and a tracked `.env` that the build reads."""

SITES = {"source-mount": SOURCE_MOUNT, "own-proxy": OWN_PROXY, "labels": LABELS}

"""An application with a laptop's habits: a source mount, port 80, an open database, no restarts, and `.env` in its image."""

COMPOSE = """\
services:
  web:
    build: .
    environment: {DB_HOST: db}
    ports: ["${WEB_PORT:-80}:8000"]
    volumes: [".:/app"]
    depends_on: [db]
  db:
    image: store:1
    command: [httpd, -f, -p, "5432"]
    stop_grace_period: 1s
    ports: ["5432:5432"]
    volumes: ["db:/var/lib/postgresql/data"]
volumes: {db: {}}
networks: {default: {driver: bridge}}
"""

FILES = {
    "compose.yaml": COMPOSE,
    "compose.override.yaml": "services: {web: {environment: {DEBUG: '1'}}}\n",
    "Dockerfile": (
        'FROM base:1\nWORKDIR /app\nCOPY . .\nRUN cat /proc/sys/kernel/random/uuid >www/build\nCMD ["sh", "start.sh"]\n'
    ),
    "start.sh": 'echo "$API_KEY $DB_HOST" >www/settings\ntrap exit TERM\nhttpd -f -p 8000 -h /app/www & wait $!\n',
    "www/index.html": "one",
    ".gitignore": ".env*\n!.env.example\nwww/uploads/\n",
    ".env.example": "API_KEY=example-key\nDB_HOST=localhost\nWEB_PORT=80\n",
    ".env": "API_KEY=laptop-key\nDB_HOST=localhost\nWEB_PORT=80\n",
}

PRODUCTION = "API_KEY=live-key\nDB_HOST=localhost\nWEB_PORT=80\n"

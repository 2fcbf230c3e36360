# The database that both applications use, and the migration of its schema.
services:
  db:
    image: postgres:15
    environment:
      POSTGRES_USER: company
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: [pgdata:/var/lib/postgresql/data]
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, company]
      interval: 5s
      start_period: 2m

  migrate:
    image: company:1
    command: [python3, company.py]
    environment:
      SCHEMA: "1"
    secrets: [db_password]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}

networks:
  default: {name: platform}

volumes:
  pgdata: {}

secrets:
  db_password: {file: ./password.txt}  # in a real repository, encrypt it with `stackd secret encrypt`

# An application that uses the platform's database. It exits at its start unless the schema that it reads is there.
services:
  web:
    image: company:1
    command: [gunicorn, --preload, --bind, "0.0.0.0:8000", "company:create_application()"]
    environment:
      SCHEMA: "1"
    secrets: [db_password]
    deploy:
      replicas: 2
    x-stackd:
      route: {host: "orders.${STACKD_ENVIRONMENT}.test", port: 8000, tls: off}

networks:
  default: {name: platform, external: true}

secrets:
  db_password: {name: platform_db_password, external: true}

"""A site that `stackd launch --webhook` has set up, and to which only Gitea's webhook brings a push."""

import json

DOCKERFILE = """FROM base:1
COPY index.html /www/
CMD ["sh", "-c", "trap exit TERM; httpd -f -p 80 -h /www & wait"]
"""
COMPOSE_PORT = 8081
FILES = {
    "compose.yaml": f'services:\n  web:\n    build: .\n    ports: ["{COMPOSE_PORT}:80"]\n',
    "Dockerfile": DOCKERFILE,
    "index.html": "first",
}


def launch_site(laptop):
    """Launch shop.test with all proposals, and give Gitea the webhook. Return it as the command has printed it."""
    laptop.create_repository("shop", FILES)
    laptop.run(f"{laptop.launch_command()} --yes --token-file ~/token --domain shop.test --webhook -o json >~/report")
    webhook = json.loads((laptop.home / "report").read_text())["webhook"]
    laptop.gitea.add_webhook(webhook["url"], webhook["secret"], laptop.run("stackd trust --print"))
    laptop.run("stackd source update shop --interval 24h")
    return webhook

"""The quickstart's shop for tests that make many releases. Stand-in images replace `build: .`, so no Docker is needed."""

from tests.manual.pages import Page
from tests.manual.reader import IDLE, serving
from tests.manual.surroundings import clone, push

DATA = "/var/lib/postgresql/data"
WEB = f"mkdir -p /tmp/www; echo ok >/tmp/www/products; {serving('hello')}"
SETTINGS = {"dialect": "compose", "stacks": {"shop": {"files": ["compose.yaml", "compose.stackd.yaml"]}}}


def merge(document, additions):
    """Add an excerpt's keys to a document. Any value but a mapping replaces the earlier one."""
    for key, value in additions.items():
        if isinstance(document.get(key), dict):
            merge(document[key], value)
        else:
            document[key] = value


class PrebuiltShop:
    """A checkout in ~/ops. Tests edit `compose` and `overlay`, which `write` saves as compose.yaml and compose.stackd.yaml."""

    def __init__(self, user):
        self.user = user
        self.compose = Page("getting-started/quickstart.md")["The application"].yaml
        self.compose["services"]["web"]["volumes"].remove(".:/app")
        del self.compose["services"]["db"]["ports"]
        web = {"restart": "unless-stopped", "x-stackd": {"volumes": {"shared": ["/uploads"]}}}
        self.overlay = {"services": {"web": web, "db": {"restart": "unless-stopped"}}}
        user.words["shop.example.org"] = "shop.test"
        user.image("postgres:15", f"httpd -h {DATA}; {IDLE}", {"bin/pg_isready": "true"})
        clone(user)
        user.write("ops/.stackd.yaml", SETTINGS)
        user.write("ops/.env", "DB_PASSWORD=example\n")

    def write(self, version, script=WEB, manage="true"):
        """Save the files with the image shop:VERSION, which runs `script` and has the script `manage` as ./manage.py."""
        self.user.image(f"shop:{version}", script, {"manage.py": manage})
        built = {'"build": "."': f'"image": "shop:{version}"'}
        self.user.write("ops/compose.yaml", self.compose, built)
        self.user.write("ops/compose.stackd.yaml", self.overlay, built)

    def push(self, version, **image):
        self.write(version, **image)
        return push(self.user)

    def launch(self, version, **image):
        """Deploy the first version, and return its commit."""
        commit = self.push(version, **image)
        self.user.type("stackd source add shop --git ~/git/ops.git; stackd sync shop --wait")
        return commit

    def release(self, version, code=0, **image):
        """Deploy a later version, check the exit code, and return the output."""
        self.push(version, **image)
        return self.user.type("stackd sync shop --wait", code=code)

"""The file of a whole application, whose only stackd settings are the route and a short deadline."""

PROXY_PORT = 8000
DATABASE_PORT = 5432


def as_application(stack, release, proxy):
    """Return a stack of web, worker, migration and database with a routed `proxy` in front of it."""
    services = stack["services"]
    route = {"route": {"host": "app.test", "port": PROXY_PORT, "tls": "off"}}
    services["proxy"] = proxy | {"depends_on": ["web"], "x-stackd": route}
    services["web"]["expose"] = [release.build.port]
    services["db"]["environment"] = {"SETTING": str(release.database_setting)}
    if release.worker:
        services[release.worker_name]["depends_on"] = services["web"]["depends_on"]
    return stack

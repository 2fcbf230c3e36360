"""Pure conversion between stackd's records and the JSON of Docker's Swarm API.

    request           a request, and lookup of objects by ID or name
    filters           the filters of lists, events and prunes
    get_routes        the responses to GET requests
    spec_to_json      a service spec as JSON
    spec_from_json    a JSON spec as records
    spec_merge        merging of a client's changes into a spec that has more fields than the JSON
    spec_format       the form in which Swarm returns a spec
    spelling          the stored differences between a client's JSON and stackd's own
    errors            errors in Docker's format

`spec.docker.swarm` declares the JSON of a service spec.

The other modules render one kind of object each. This package knows nothing about HTTP transport or authorization. JSON taken
from Docker's documentation follows API 1.41.
"""

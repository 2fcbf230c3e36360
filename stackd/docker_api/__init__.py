"""Docker's API as far as it is about a cluster: records as the JSON that Docker's clients read, and back. Pure.

asked        a request, its filters, and which item it names
reading      what GET answers
specs        the spec of a service as JSON
understood   the JSON of a spec as records
difference   what a client has changed of a spec that has more than JSON says
errors       how a refusal looks

Nothing here knows HTTP, or who may ask. Where the JSON comes from Docker's own documentation, it is that of API 1.41.
"""

"""`make demo`: deploys a good and a bad commit on a temporary node, while a client counts requests.

`story` is what the user sees. It runs the real commands on a `node`, which its `keeper` removes however the demo ends.
"""

"""The failed and slow HTTP requests that an entry node keeps (design/routes).

HAProxy writes `proxy_lines` into a `pipe`. The `keeper` reads them, adds their `owners`, and appends `records` to the `store`.
"""

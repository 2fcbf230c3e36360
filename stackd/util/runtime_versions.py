"""The versions of the Python and OpenSSL that this process runs on. The package for servers contains both."""

from __future__ import annotations

import platform
import ssl

PYTHON = platform.python_version()
OPENSSL = ssl.OPENSSL_VERSION.split()[1]

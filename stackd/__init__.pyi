from stackd.client import ApplyResult as ApplyResult
from stackd.client import Client as Client
from stackd.client import ClientError as ClientError

__version__: str

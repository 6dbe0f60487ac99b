"""Prints the body of the reply to a request, with an extension of Python that uses tokio."""

import sys

from obstore.exceptions import BaseError
from obstore.store import HTTPStore

store = HTTPStore.from_url("http://web", client_options={"allow_http": True}, retry_config={"max_retries": 0})
try:
    for chunk in store.get("page").stream(min_chunk_size=1):
        sys.stdout.buffer.write(chunk)
except BaseError as error:
    sys.exit(" ".join(str(error).split()))

"""A Flask page that makes one query over a pooled Redis connection."""

import os

from flask import Flask
from redis import Redis

app = Flask(__name__)
_store = Redis(host=os.environ["REDIS_HOST"])


@app.route("/")
def count_request() -> dict[str, int]:
    return {"requests": _store.incr("requests")}

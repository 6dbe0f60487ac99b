"""Takes orders, and stores them in the PostgreSQL that the PG variables name."""

from contextlib import closing
from pathlib import Path

import flask
import psycopg2

RELEASE = Path.cwd().name

app = flask.Flask(__name__)


def query(statement: str) -> object:
    """Commit a statement, and return the first value of its result."""
    with closing(psycopg2.connect("")) as connection, connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0]


@app.post("/orders")
def order() -> str:
    return f"order {query('INSERT INTO orders DEFAULT VALUES RETURNING id')}, release {RELEASE}\n"


@app.get("/health")
def health() -> str:
    query("SELECT max(id) FROM orders")
    return "ok\n"

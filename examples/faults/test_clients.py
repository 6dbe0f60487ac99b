"""Shows how redis-py and psycopg behave under each kind of fault. docs/guides/testing.md explains the plugin.

Install Redis, PostgreSQL, AppSwitch and requirements.txt. Then run this as an ordinary user, because PostgreSQL refuses
root:

    pytest -n 4
"""

import os
import time

import psycopg
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


def cache(retries=0, timeout=30):
    return redis.Redis("cache", retry=Retry(NoBackoff(), retries), socket_connect_timeout=timeout)


def database(timeout=30):
    return psycopg.connect(host="db", user="postgres", connect_timeout=timeout, autocommit=True)


def test_each_worker_has_its_own_servers():
    """With `--dist each`, every worker runs this test, and a shared server would make one of them fail."""
    assert cache().set("worker", os.getpid(), nx=True)
    with database() as connection:
        connection.execute("create table worker ()")


def test_redis_retries_refused_connections(appswitch):
    with appswitch.fault(to="cache:6379", refuse=True, first=2) as fault:
        assert cache(retries=2).ping()
    assert fault.hits == 2


def test_redis_gives_up_on_a_connect_that_hangs(appswitch):
    with appswitch.fault(to="cache", hang=True) as fault, pytest.raises(redis.TimeoutError):
        cache(timeout=0.2).ping()
    assert fault.hits == 1
    assert cache().ping()


def test_redis_waits_for_a_slow_connect(appswitch):
    with appswitch.fault(to="cache", connect_delay=0.3) as fault:
        started = time.monotonic()
        assert cache().ping()
        assert time.monotonic() - started >= 0.3
    assert fault.hits == 1


def test_redis_reports_a_failed_lookup(appswitch):
    with appswitch.fault(to="cache", dns_fail=True) as fault, pytest.raises(redis.ConnectionError, match=r"[Nn]ame"):
        cache().ping()
    assert fault.hits > 0


def test_redis_reconnects_after_a_cut(appswitch):
    with cache(retries=1) as client:
        first_connection = client.client_id()
        with appswitch.fault(to="cache", cut=True) as fault:
            assert client.client_id() != first_connection
    assert fault.hits > 0


def test_postgres_does_not_retry_a_refused_connection(appswitch):
    with appswitch.fault(to="db:5432", refuse=True, first=1) as fault:
        with pytest.raises(psycopg.OperationalError, match="refused"):
            database()
        database().close()
    assert fault.hits == 1


def test_postgres_gives_up_on_a_connect_that_hangs(appswitch):
    with appswitch.fault(to="db", hang=True) as fault, pytest.raises(psycopg.errors.ConnectionTimeout):
        database(timeout=2)
    assert fault.hits == 1


def test_postgres_waits_for_a_slow_connect(appswitch):
    with appswitch.fault(to="db", connect_delay=0.3) as fault:
        started = time.monotonic()
        database().close()
        assert time.monotonic() - started >= 0.3
    assert fault.hits == 1


def test_postgres_reports_a_failed_lookup(appswitch):
    with appswitch.fault(to="db", dns_fail=True) as fault, pytest.raises(psycopg.OperationalError, match=r"[Nn]ame"):
        database()
    assert fault.hits > 0


def test_postgres_loses_its_connection_in_a_cut(appswitch):
    connection = database()
    with appswitch.fault(to="db", cut=True) as fault, pytest.raises(psycopg.OperationalError):
        connection.execute("select 1")
    connection.close()
    assert fault.hits == 1
    database().close()

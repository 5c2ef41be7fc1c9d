"""Inserts numbered rows through psycopg's pool. See tests/tests/managed/drivers/pools.rs."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

from psycopg_pool import ConnectionPool

options = {} if os.environ["PREPARES"] == "true" else {"prepare_threshold": None}
pool = ConnectionPool(os.environ["DATABASE_URL"], min_size=4, kwargs=options)


def insert(number):
    with pool.connection() as connection:
        connection.execute("INSERT INTO ledger VALUES ('psycopg', %s)", [number])


with pool, ThreadPoolExecutor(4) as threads:
    for line in sys.stdin:
        list(threads.map(insert, map(int, line.split())))
        print("acknowledged", flush=True)

"""Inserts numbered rows with psycopg. See tests/tests/drivers."""

import os
import time

import psycopg

number = 0
while True:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        try:
            while True:
                number += 1
                connection.execute("INSERT INTO ledger VALUES ('psycopg', %s)", [number])
                print("acknowledged", number, flush=True)
                time.sleep(0.01)
        except psycopg.OperationalError:
            print("unknown", number, flush=True)

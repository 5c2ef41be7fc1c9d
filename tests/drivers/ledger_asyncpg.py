"""Inserts numbered rows with asyncpg. See tests/tests/drivers."""

import asyncio
import os

import asyncpg


async def main():
    number = 0
    while True:
        connection = await asyncpg.connect(os.environ["DATABASE_URL"])
        try:
            while True:
                number += 1
                await connection.execute("INSERT INTO ledger VALUES ('asyncpg', $1)", number)
                print("acknowledged", number, flush=True)
                await asyncio.sleep(0.01)
        except (asyncpg.PostgresError, asyncpg.InterfaceError, OSError):
            print("unknown", number, flush=True)
            connection.terminate()


asyncio.run(main())

// Inserts numbered rows through node-postgres's pool. See tests/tests/managed/drivers/pools.rs.

const { createInterface } = require("node:readline");
const { Pool } = require("pg");

// Without a listener for errors, the loss of an idle connection ends the program.
const pool = new Pool({ connectionString: process.env.DATABASE_URL, max: 4, idleTimeoutMillis: 0 });
const name = process.env.PREPARES === "true" ? "insert" : undefined;

async function insert(number) {
  const client = await pool.connect();
  await client.query("BEGIN");
  await client.query({ name, text: "INSERT INTO ledger VALUES ('node', $1)", values: [number] });
  await client.query("COMMIT");
  client.release();
}

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    await Promise.all(line.split(" ").map(insert));
    console.log("acknowledged");
  }
  await pool.end();
}

main();

// Inserts numbered rows with node-postgres. See tests/tests/drivers.

const { setTimeout: sleep } = require("node:timers/promises");
const { Client } = require("pg");

async function main() {
  let number = 0;
  for (;;) {
    const client = new Client({ connectionString: process.env.DATABASE_URL, enableChannelBinding: true });
    // The next query reports a lost connection, too.
    client.on("error", () => {});
    await client.connect();
    try {
      for (;;) {
        await client.query("INSERT INTO ledger VALUES ('node', $1)", [++number]);
        console.log(`acknowledged ${number}`);
        await sleep(10);
      }
    } catch {
      console.log(`unknown ${number}`);
      await client.end();
    }
  }
}

main();

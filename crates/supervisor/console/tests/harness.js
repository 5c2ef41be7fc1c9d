// A browser, psql, and the line to tests/tests/console, which runs the servers.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

const TIMEOUT_MS = 90_000;
const WIDE = { width: 1280, height: 900 };
const NARROW = { width: 360, height: 740 };

export const { PG_QUORUM_SUPERVISOR: url, PG_QUORUM_ADMIN_TOKEN: tokenFile } = process.env;
const { PATH, PG_QUORUM_TEST_PSQL: psqlPath, PG_QUORUM_TEST_SCREENSHOTS: screenshots } = process.env;

export const browser = await chromium.launch({
  executablePath: PATH.split(delimiter)
    .map((directory) => join(directory, "chromium"))
    .find(existsSync),
  // The browser has no business with any other host.
  args: ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
// A zone other than UTC shows whether times are converted.
export const timeZone = "Asia/Kolkata";
const context = await browser.newContext({
  viewport: WIDE,
  timezoneId: timeZone,
  permissions: ["clipboard-read", "clipboard-write"],
});
export const page = await context.newPage();
page.setDefaultTimeout(TIMEOUT_MS);

const faults = [];
page.on("pageerror", (error) => faults.push(error.stack));
page.on("request", (request) => {
  if (!request.url().startsWith(url) && !request.url().startsWith("data:"))
    faults.push(`requested ${request.url()}`);
});
page.on("console", (message) => {
  if (message.type() === "error" && !message.text().startsWith("Failed to load resource"))
    faults.push(message.text());
});

/** Runs a step. An exception in the page or a violation of its security policy fails it, too. */
export async function step(claim, body) {
  console.error(claim);
  try {
    await body();
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(await page.locator("body").innerText(), faults);
    throw error;
  }
}

/** Has the Rust test start or kill a process. */
export async function order(text) {
  console.log(text);
  await once(process.stdin.resume(), "data");
  process.stdin.pause();
}

export const psql = (uri, input) =>
  execFileSync(psqlPath, ["-XAtqw", "-vON_ERROR_STOP=1", uri], {
    input,
    encoding: "utf8",
    stdio: "pipe",
  }).trim();

/** Checks that the page needs no horizontal scrolling on a phone or a desktop. */
export async function checkLayout(name) {
  for (const [size, colorScheme] of [
    [NARROW, "dark"],
    [WIDE, "light"],
  ]) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme });
    if (screenshots)
      await page.screenshot({
        path: join(screenshots, `${name}-${size.width}.png`),
        fullPage: true,
        caret: "initial",
      });
    assert.equal(await page.locator("html").evaluate((root) => root.scrollWidth - root.clientWidth), 0, name);
  }
}

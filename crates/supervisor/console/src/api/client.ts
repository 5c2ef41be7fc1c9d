// Sends requests with the user's token, which only this tab keeps.

const TOKEN_KEY = "token";
const READ_TIMEOUT_MS = 30_000;

/** Emits `session` after signing in or out, and `change` after a request that may have changed something. */
export const events = new EventTarget();

export const isSignedIn = () => sessionStorage.getItem(TOKEN_KEY) !== null;

export const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

export async function signIn(token: string) {
  if (!/^[ -~]+$/.test(token) || (await send("token", token, {})).status === 401) {
    throw new Error("This token is wrong, revoked or expired.");
  }
  sessionStorage.setItem(TOKEN_KEY, token);
  events.dispatchEvent(new Event("session"));
}

export function signOut() {
  sessionStorage.removeItem(TOKEN_KEY);
  events.dispatchEvent(new Event("session"));
}

export async function read<T>(path: string, controller = new AbortController()): Promise<T> {
  const timer = setTimeout(() => controller.abort(), READ_TIMEOUT_MS);
  try {
    return (await (await request(path, { signal: controller.signal })).json()) as T;
  } finally {
    clearTimeout(timer);
  }
}

/** A change has no time limit, because a restore has none. */
export async function change(method: "POST" | "PATCH" | "DELETE", path: string, body?: object) {
  try {
    await request(path, { method, body: JSON.stringify(body) });
  } finally {
    events.dispatchEvent(new Event("change"));
  }
}

/** Sends JSON, and returns the answer. */
export async function ask<T>(path: string, body: string): Promise<T> {
  return (await (await request(path, { method: "POST", body })).json()) as T;
}

/** Sends or fetches a part of a dump. */
export async function transfer(method: "PUT" | "GET", path: string, body?: Blob) {
  return (await request(path, { method, body })).blob();
}

async function request(path: string, options: RequestInit) {
  const response = await send(path, sessionStorage.getItem(TOKEN_KEY) ?? "", options);
  if (response.ok) return response;
  if (response.status === 401) signOut();
  const problem = (await response.json().catch(() => null)) as { message?: string } | null;
  // The position in a body means nothing to the user of a form.
  const message = problem?.message?.replace(/^invalid body: \S+: (.*) at line \d+ column \d+$/, "$1");
  throw new Error(message ?? `The request failed with status ${response.status}.`);
}

async function send(path: string, token: string, options: RequestInit) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  try {
    return await fetch(`v1/${path}`, { ...options, headers });
  } catch {
    throw new Error("The supervisor does not answer.");
  }
}

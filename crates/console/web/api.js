// The client of /api. It reads server-sent events with `fetch`, since `EventSource` cannot send credentials.

const LOGIN_ITEM = "kontiki-login";
const RETRY_MS = 400;
/** The silence after which a stream is presumed dead. */
const SILENCE_MS = 20_000;
/** The age at which a stream's data is marked as out of date, whatever the state of its connection. */
const OUTDATED_MS = 10_000;
/** The time by which each group lengthens the pause between two overviews. */
const PAUSE_PER_GROUP_MS = 4;

/** The statuses that a retry cannot change. */
const FINAL_STATUSES = [400, 401, 403, 404];

export class ApiError extends Error {
  /** @param {{ status: number, error: string }} body */
  constructor({ status, error }) {
    super(error);
    this.status = status;
  }
}

/** The facts that responses reveal about the server. */
export const server = { hasPlayground: false };

/** Keeps credentials until the tab is closed. @type {(user: string, password: string) => void} */
export function setLogin(user, password) {
  const utf8 = new TextEncoder().encode(`${user}:${password}`);
  sessionStorage.setItem(LOGIN_ITEM, `Basic ${btoa(String.fromCharCode(...utf8))}`);
}

export const clearLogin = () => sessionStorage.removeItem(LOGIN_ITEM);
export const hasLogin = () => sessionStorage.getItem(LOGIN_ITEM) !== null;

/** @type {(error: unknown) => string} */
export const messageOf = (error) => (error instanceof ApiError ? error.message : "Cannot reach the node.");

/** @type {(page: string, params?: Record<string, string | number | null | undefined>) => string} */
export function pathOf(page, params = {}) {
  const pairs = Object.entries(params).flatMap(([name, value]) =>
    (value ?? null) === null ? [] : [[name, `${value}`]],
  );
  return pairs.length ? `${page}?${new URLSearchParams(pairs)}` : page;
}

/** @type {(path: string, options: RequestInit) => Promise<Response>} */
async function send(path, options) {
  const headers = new Headers(options.headers);
  const login = sessionStorage.getItem(LOGIN_ITEM);
  if (login) headers.set("Authorization", login);
  const response = await fetch(`api/${path}`, { ...options, headers });
  server.hasPlayground = response.headers.has("kontiki-playground");
  if (response.ok) return response;
  throw new ApiError(await response.json().catch(() => ({ status: response.status, error: response.statusText })));
}

/**
 * Fetches a resource, or posts `body` to it.
 * @template T
 * @param {string} path
 * @param {object} [body]
 * @returns {Promise<T>}
 */
export async function request(path, body) {
  const post = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  try {
    return (await send(path, { ...(body && post), signal: AbortSignal.timeout(SILENCE_MS) })).json();
  } catch (error) {
    // The login form itself reports a refused `session`.
    const isLoggedOut = error instanceof ApiError && error.status === 401 && path !== "session";
    if (isLoggedOut) dispatchEvent(new Event("unauthorized"));
    throw error;
  }
}

/** Reads one connection's events. @type {(path: string, signal: AbortSignal, receive: (json: string) => void) => Promise<void>} */
async function readEvents(path, signal, receive) {
  const watchdog = new AbortController();
  const timer = () => setTimeout(() => watchdog.abort(), SILENCE_MS);
  let deadline = timer();
  const headers = { Accept: "text/event-stream" };
  const response = await send(path, { headers, signal: AbortSignal.any([signal, watchdog.signal]) });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    clearTimeout(deadline);
    deadline = timer();
    const events = (rest + chunk.value).split("\n\n");
    rest = events.pop() ?? "";
    for (const event of events) {
      const json = event.slice(event.indexOf("data:") + "data:".length);
      if (event.startsWith("event: failure")) throw new ApiError(JSON.parse(json));
      receive(json);
    }
  }
}

/**
 * Streams a resource until the page is left, reconnecting as needed. A hidden tab closes its streams, so that it costs
 * the cluster nothing.
 * @template T
 * @param {Pick<PageContext, "signal" | "redraw">} context
 * @param {string} path
 * @param {(data: T, previous?: T) => void} [observe]
 * @returns {Feed<T>}
 */
export function subscribe({ signal, redraw }, path, observe) {
  /** @type {Feed<T>} */
  const feed = {};
  const expire = () => {
    feed.failure ??= "No update has arrived.";
    redraw();
  };
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let expiry;
  const receive = (/** @type {string} */ json) => {
    const data = JSON.parse(json);
    observe?.(data, feed.data);
    Object.assign(feed, { data, failure: undefined });
    clearTimeout(expiry);
    expiry = setTimeout(expire, OUTDATED_MS + PAUSE_PER_GROUP_MS * (data.groups?.length ?? 0));
    redraw();
  };
  (async () => {
    for (; !signal.aborted; await new Promise((resolve) => setTimeout(resolve, RETRY_MS))) {
      if (document.hidden) continue;
      const attempt = new AbortController();
      document.addEventListener("visibilitychange", () => attempt.abort(), { signal: attempt.signal });
      try {
        await readEvents(path, AbortSignal.any([signal, attempt.signal]), receive);
      } catch (error) {
        if (signal.aborted || attempt.signal.aborted) continue;
        feed.failure = messageOf(error);
        redraw();
        if (error instanceof ApiError && error.status === 401) dispatchEvent(new Event("unauthorized"));
        if (error instanceof ApiError && FINAL_STATUSES.includes(error.status)) return;
      } finally {
        attempt.abort();
      }
    }
  })();
  return feed;
}

/**
 * Returns a function that streams the given path, and drops the stream of any other path that it was given before.
 * @template T
 * @param {PageContext} context
 * @param {(data: T, previous?: T) => void} [observe]
 * @returns {(path: string) => Feed<T>}
 */
export function switchable(context, observe) {
  /** @type {{ path: string, stop: AbortController, feed: Feed<T> } | undefined} */
  let current;
  return (path) => {
    if (current?.path !== path) {
      current?.stop.abort();
      const stop = new AbortController();
      const signal = AbortSignal.any([context.signal, stop.signal]);
      current = { path, stop, feed: subscribe({ ...context, signal }, path, observe) };
    }
    return current.feed;
  };
}

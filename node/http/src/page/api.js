// Client for the daemon's HTTP API. The browser stores the token of its session, and never the credential that began it.

const KEY = "session";

export const isSignedIn = () => Boolean(localStorage.getItem(KEY));
const session = () => JSON.parse(localStorage.getItem(KEY)) ?? {};

/** Exchanges a credential for a session, which replaces the present one. */
export async function signIn(token) {
  const first = (names) => names.find((name) => navigator.userAgent.includes(name));
  const client = [first(["Firefox", "Edg", "Chrome", "Safari"])?.replace("Edg", "Edge"), first(["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"])].filter(Boolean).join(" on ");
  const begun = await json("/v1/sessions", { method: "POST", body: { client }, token: token.trim() });
  const earlier = session();
  localStorage.setItem(KEY, JSON.stringify({ id: begun.session.id, user: begun.session.user, token: begun.token }));
  if (earlier.id) await ask(path`/v1/sessions/${earlier.id}`, { method: "DELETE", token: earlier.token }).catch(() => {});
}

/** Forgets a session that has ended, and all data of the page. */
export function signOut() {
  localStorage.removeItem(KEY);
  location.reload();
}

// Another tab has signed out, or in as another user.
addEventListener("storage", ({ key, oldValue }) => key === KEY && JSON.parse(oldValue)?.user !== session().user && location.reload());

/** Builds a path from a template, and escapes the inserted values. */
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

/** A rejected or failed request, with the fields of the API's error. */
class Refused extends Error {
  constructor(error) {
    super(error.message);
    Object.assign(this, error);
  }
}

/** Sends a request, with `body` as JSON. */
export async function ask(url, { body, token = session().token, ...options } = {}) {
  const headers = { authorization: `Bearer ${token}` };
  if (body) headers["content-type"] = "application/json";
  let answer;
  try {
    answer = await fetch(url, { ...options, headers, body: body && JSON.stringify(body), cache: "no-store" });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Refused({ code: "away", message: "the daemon is not responding", remedy: "check that it is running, then run `starling open`" });
  }
  if (answer.ok) return answer;
  if (answer.status === 401 && token && token === session().token) signOut();
  const error = await answer.json().catch(() => ({ code: "broken", message: answer.statusText }));
  throw new Refused(error);
}

const json = async (url, options) => (await ask(url, options)).json();

/** Whether an error is a lost connection rather than the daemon's answer. */
export const isLost = (error) => error.code === "away" || error instanceof TypeError;

/** Sends a request that changes nothing. It is retried once: browsers drop connections when a local container starts. */
export const query = (url, options) => json(url, options).catch((error) => (isLost(error) ? json(url, options) : Promise.reject(error)));
export const post = (url, body) => json(url, { method: "POST", body });

/** Returns the text of an output chunk. `decoder` keeps an incomplete character for the next chunk. */
export const chunkText = ({ text, base64 = "" }, decoder) =>
  text ?? decoder.decode(Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0)), { stream: true });

/** Sends a request, and passes each item of the response stream to `take` until the stream ends. */
export async function stream(url, options, take) {
  const answer = await ask(url, options);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const field = (name) => event.split("\n").filter((line) => line.startsWith(`${name}: `))
        .map((line) => line.slice(name.length + 2)).join("\n");
      const data = field("data");
      if (!data) continue;
      const item = JSON.parse(data);
      if (field("event") === "error") throw new Refused(item);
      take(item);
    }
  }
}

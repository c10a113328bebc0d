// Calls the HTTP API with the user's token, which is kept for this tab and origin only.

const TOKEN_KEY = "sterna-token";
const TIMEOUT_MS = 10_000;

/** A request that failed. `status` is 0 if the coordinator did not answer. */
export class RequestError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @param {string} token */
export function setToken(token) {
  // A header cannot hold other characters, and no token has them.
  sessionStorage.setItem(TOKEN_KEY, token.replace(/[^!-~]/g, ""));
}

export function hasToken() {
  return sessionStorage.getItem(TOKEN_KEY) !== null;
}

/** Takes a token from the URL's fragment, and removes it from the address bar. */
export function adoptTokenFromUrl() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token) {
    setToken(token);
    history.replaceState(null, "", location.pathname + location.search);
  }
}

/**
 * Returns the body of a successful response. With `body`, the request is a POST.
 * @param {string} url
 * @param {string} accept
 * @param {object} [body]
 * @returns {Promise<string>}
 */
export async function request(url, accept, body) {
  const headers = new Headers({ Accept: accept, "Content-Type": "application/json" });
  if (hasToken()) headers.set("Authorization", `Bearer ${sessionStorage.getItem(TOKEN_KEY)}`);
  let response, text;
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const method = body ? "POST" : "GET";
    response = await fetch(url, { method, headers, signal, body: body && JSON.stringify(body) });
    text = await response.text();
  } catch {
    const outcome = body
      ? "The change may or may not have been made."
      : "The dashboard of sterna clone ends with that command, whose terminal shows the result.";
    throw new RequestError(0, `Sterna does not answer at this address. ${outcome}`);
  }
  if (!response.ok) throw new RequestError(response.status, describeError(text));
  return text;
}

/**
 * @param {string} text
 * @returns {string}
 */
function describeError(text) {
  try {
    const { error } = JSON.parse(text);
    return `${error.code}: ${error.what}\nWhat to do: ${error.do.join("\n")}`;
  } catch {
    return text;
  }
}

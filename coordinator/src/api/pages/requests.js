// Requests to the coordinator.

export const MLFLOW = "/api/2.0/mlflow";

export class Missing extends Error {}
export class Refused extends Error {}
export class LoggedOut extends Error {}

const LOGIN_MS = 30 * 24 * 3_600_000;

/** The token is in the storage of this origin, and not in a cookie, which the browser would send to every port of the host. */
export const storeToken = (token) => localStorage.setItem("login", JSON.stringify({ token, expires: Date.now() + LOGIN_MS }));

function storedToken() {
  const login = JSON.parse(localStorage.getItem("login"));
  if (login?.expires > Date.now()) return login.token;
  localStorage.removeItem("login");
  return "";
}

/** Escapes a part of a path. */
export const escaped = encodeURIComponent;

/** A path with a query. Lists repeat their name, and empty values are left out. */
export function address(path, values) {
  const pairs = Object.entries(values).flatMap(([name, value]) => [value].flat().map((one) => [name, one]));
  return `${path}?${new URLSearchParams(pairs.filter(([, value]) => value !== undefined && value !== null && value !== ""))}`;
}

/** Sends a request, with POST if it has a body. Throws the coordinator's message if the request fails. */
export async function call(path, body) {
  const options = { headers: { authorization: `Bearer ${storedToken()}` } };
  if (body !== undefined) {
    options.method = "POST";
    options.body = JSON.stringify(body);
    options.headers["content-type"] = "application/json";
  }
  const response = await fetch(path, options).catch(() => {
    throw new Error("The coordinator does not answer.");
  });
  if (response.status === 401) throw new LoggedOut();
  const text = await response.text();
  let result;
  try {
    result = JSON.parse(text);
  } catch {
    result = { error: text };
  }
  if (response.ok) return result;
  const Kind = { 400: Refused, 404: Missing }[response.status] ?? Error;
  throw new Kind(result.error ?? result.message ?? text);
}

/** The result of a request, or null if there is no such thing. */
export function orNull(request) {
  return request.catch((error) => {
    if (error instanceof Missing) return null;
    throw error;
  });
}

/** The entries on all pages of one of MLflow's searches. `field`: the name of their list in a page. */
export async function searchAll(path, field, body = {}) {
  const found = [];
  let token = "";
  do {
    const page = await call(`${MLFLOW}/${path}/search`, { ...body, page_token: token });
    found.push(...page[field]);
    token = page.next_page_token;
  } while (token);
  return found;
}

/** A text in a filter. Filters have no escapes, but three kinds of quotes. */
export function quoted(text) {
  const mark = ["'", '"', "`"].find((one) => !text.includes(one)) ?? "'";
  return mark + text + mark;
}

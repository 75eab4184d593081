// Requests to the coordinator.

import { build, h } from "./dom.js";

export const MLFLOW = "/api/2.0/mlflow";

export class Missing extends Error {}
export class Refused extends Error {}
export class LoggedOut extends Error {}

const LOGIN_MS = 30 * 24 * 3_600_000;

/** The token is in the storage of this origin, and not in a cookie, which the browser would send to every port of the host. */
export const storeToken = (token) => localStorage.setItem("login", JSON.stringify({ token, expires: Date.now() + LOGIN_MS }));

export const forgetToken = () => localStorage.removeItem("login");

export function storedToken() {
  const login = JSON.parse(localStorage.getItem("login"));
  if (login?.expires > Date.now()) return login.token;
  forgetToken();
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
export async function send(path, { body, token = storedToken() } = {}) {
  const options = { headers: { authorization: `Bearer ${token}` } };
  if (body !== undefined) {
    options.method = "POST";
    options.body = JSON.stringify(body);
    options.headers["content-type"] = "application/json";
  }
  const response = await fetch(path, options).catch(() => {
    throw new Error("The coordinator does not answer.");
  });
  if (response.ok) return response;
  const result = await resultOf(response);
  const Kind = { 400: Refused, 401: LoggedOut, 404: Missing }[response.status] ?? Error;
  throw new Kind(result.error ?? result.message ?? response.statusText);
}

async function resultOf(response) {
  const text = await response.text();
  try {
    return JSON.parse(text);
  } catch {
    return { error: text.trim() };
  }
}

/** The document with which the coordinator answers. */
export const call = async (path, body) => resultOf(await send(path, { body }));

/** Lets the browser download a file under `/download`, unless the coordinator refuses that. */
export async function download(path) {
  const response = await send(`/download/${path}`);
  await response.body.cancel();
  build(h("a", { href: response.headers.get("content-location"), download: true })).click();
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

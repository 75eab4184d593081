// Who is logged in. What they may do with a sweep or a run stands in its document.

import { call, escaped } from "./requests.js";

/** Half of the time for which a file key works. */
const RENEW_MS = 12 * 3_600_000;

let [caller, loadedTime] = [null, 0];

export async function loadCaller() {
  if (caller && Date.now() - loadedTime < RENEW_MS) return;
  caller = await call("/v1/caller");
  loadedTime = Date.now();
}

export function forgetCaller() {
  caller = null;
}

/**
 * The address of a file for an image, a frame or a download, whose requests cannot have the token. Files under `/show` have a content
 * security policy that forbids scripts and further requests.
 */
export const fileAddress = ({ digest, name }) => `/show/${digest}/${escaped(name)}?key=${caller?.file_key}`;

export const maySubmit = () => Boolean(caller?.may_change);

/** The name and the role of the login, or null. */
export const identity = () => caller && { name: caller.name ?? "the fleet's own token", role: caller.role ?? "all rights" };

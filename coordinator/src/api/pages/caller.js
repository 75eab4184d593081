// What the token of the login may do. The coordinator enforces that; pages only leave out the other actions.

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

/** Whether the token may change a sweep or a run of this owner. */
export const mayChange = (owner) => maySubmit() && (!caller.only_own || owner === caller.name);

/** Without a name, both are the fleet's own token. */
export const isCaller = (owner) => (owner ?? null) === caller?.name;

// What the token of the login may do. The coordinator enforces that; pages only leave out the other actions.

import { call } from "./requests.js";

let caller = null;

export async function loadCaller() {
  caller ??= await call("/v1/caller");
}

export function forgetCaller() {
  caller = null;
}

export const maySubmit = () => Boolean(caller?.may_change);

/** Whether the token may change a sweep or a run of this owner. */
export const mayChange = (owner) => maySubmit() && (!caller.only_own || owner === caller.name);

/** Without a name, both are the fleet's own token. */
export const isCaller = (owner) => (owner ?? null) === caller?.name;

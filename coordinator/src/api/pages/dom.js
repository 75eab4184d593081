// Describes elements, and makes the page match a description. Texts of users only become text nodes and attributes, never markup.

const SVG = "http://www.w3.org/2000/svg";

/**
 * Describes an element, such as h("a", { href: "/" }, "text"). Some attributes are special:
 * - `key` identifies it among its siblings. Without one, its position does.
 * - `on…` are listeners, and `style` is an object.
 * - `draw(element)` is called after each update, and is responsible for the content.
 */
export const h = (name, attributes, ...children) => ({ name, attributes: attributes ?? {}, children });

const isAbsent = (value) => value === undefined || value === null || value === false;
export const isGiven = (value) => !isAbsent(value) && value !== "";
/** The identity and the attributes with which each node was last updated. */
const known = new WeakMap();

/** Absent children keep their position, so that their siblings stay the same elements when they appear. */
function* identified(children, path) {
  for (const [index, child] of children.entries()) {
    if (Array.isArray(child)) yield* identified(child, `${path}${index}.`);
    else if (!isGiven(child)) continue;
    else if (typeof child !== "object") yield [`${path}${index}`, String(child)];
    else yield [`${path}${child.name} ${child.attributes.key ?? index}`, child];
  }
}

function setAttributes(element, old, attributes) {
  for (const name of Object.keys({ ...old, ...attributes })) {
    const value = attributes[name];
    if (name === "checked") element.checked = Boolean(value);
    else if (value === old[name] || name === "key" || name === "draw") continue;
    else if (name.startsWith("on")) element[name] = value || null;
    // The content security policy forbids the attribute `style`.
    else if (name === "style")
      Object.keys({ ...old.style, ...value }).forEach((key) => element.style.setProperty(key, value?.[key] ?? null));
    else if (name === "value" && element.matches("input, select")) element.value = value ?? "";
    else if (isAbsent(value)) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? "" : value);
  }
}

function create(parent, child) {
  if (typeof child === "string") return document.createTextNode(child);
  const isSvg = child.name === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.name) : document.createElement(child.name);
}

/** Changes the children of an element as little as possible, so that focus, selection and scroll positions stay. */
export function patch(parent, children) {
  const wanted = new Map(identified(children, ""));
  const existing = new Map();
  for (const node of [...parent.childNodes]) {
    const id = known.get(node)?.id;
    if (wanted.has(id)) existing.set(id, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [id, child] of wanted) {
    const node = existing.get(id) ?? create(parent, child);
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    if (typeof child === "string") {
      if (node.data !== child) node.data = child;
    } else {
      // Children come first, since a list needs its options before its value.
      if (!child.attributes.draw) patch(node, child.children);
      setAttributes(node, known.get(node)?.attributes ?? {}, child.attributes);
      child.attributes.draw?.(node);
    }
    known.set(node, { id, attributes: child.attributes });
  }
}

/** A new element for a description. */
export function build(description) {
  const holder = document.createElement("div");
  patch(holder, [description]);
  return holder.firstChild;
}

/** Shows the page again with the data that it has. */
export const redraw = () => dispatchEvent(new Event("redraw"));

/** Reads the data of the page again, and shows it. */
export const reload = () => dispatchEvent(new Event("reload"));

/** Runs something that the user has asked for, and shows its result or its error. */
export const act = (action) => dispatchEvent(new CustomEvent("act", { detail: action }));

/** Settings of a page. They are stored in its address, so that a link shows the same view. */
export const choices = {
  get: (name, defaultValue) => new URLSearchParams(location.search).get(name) ?? defaultValue,
  all: (name) => new URLSearchParams(location.search).getAll(name),
  /** changes: a value or a list of values for each name. An empty value removes the setting. */
  set(changes) {
    const query = new URLSearchParams(location.search);
    for (const [name, values] of Object.entries(changes)) {
      query.delete(name);
      for (const value of [values].flat()) if (isGiven(value)) query.append(name, value);
    }
    history.replaceState(null, "", location.pathname + (query.size > 0 ? `?${query}` : ""));
    redraw();
  },
  /** Like `set`, for settings that need other data. */
  setAndReload(changes) {
    choices.set(changes);
    reload();
  },
  /** Adds a value to a list, or removes it. */
  toggle(name, value) {
    const values = choices.all(name);
    choices.set({ [name]: values.includes(value) ? values.filter((other) => other !== value) : [...values, value] });
  },
};

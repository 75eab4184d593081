// The frame of a chart, with buttons that save it as a file.

import { build, h } from "./dom.js";
import { button } from "./parts.js";

/** The value of a CSS variable. */
export const cssValue = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

function download(name, content) {
  const href = URL.createObjectURL(content);
  build(h("a", { href, download: name })).click();
  setTimeout(() => URL.revokeObjectURL(href), 1000);
}

/** A drawing as a file of its own, with its title and the colours of the page. */
function svgFile(title, { width, height, content }) {
  const svg = h(
    "svg",
    { width, height: height + 28, "font-family": "sans-serif", "font-size": 11, color: cssValue("--text"), fill: "currentColor" },
    h("rect", { width: "100%", height: "100%", fill: cssValue("--surface") }),
    h("text", { x: 8, y: 18, "font-size": 14, "font-weight": 600 }, title),
    h("svg", { y: 28, width, height }, content),
  );
  return new Blob([new XMLSerializer().serializeToString(build(svg))], { type: "image/svg+xml" });
}

async function pngFile(svg) {
  const image = new Image();
  image.src = URL.createObjectURL(svg);
  await image.decode();
  const canvas = new OffscreenCanvas(image.width * 2, image.height * 2);
  canvas.getContext("2d").drawImage(image, 0, 0, canvas.width, canvas.height);
  URL.revokeObjectURL(image.src);
  return canvas.convertToBlob();
}

/** `drawing(element)` returns the figure as SVG: { width, height, content }. */
export function figure(title, content, { drawing, actions }) {
  const saver = (kind) => {
    const save = async (event) => {
      const svg = svgFile(title, drawing(event.target.closest("figure")));
      download(`${title.replaceAll(/[^\w.-]+/g, "-")}.${kind.toLowerCase()}`, kind === "SVG" ? svg : await pngFile(svg));
    };
    return button(kind, save, { class: "small save", "aria-label": `Save ${title} as ${kind}` });
  };
  const caption = h(
    "figcaption",
    { class: "head" },
    h("h3", { title }, title),
    h("div", { class: "row" }, saver("SVG"), saver("PNG"), actions),
  );
  return h("figure", { key: title, class: "card" }, caption, content);
}
